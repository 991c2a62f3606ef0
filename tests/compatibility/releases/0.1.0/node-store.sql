PRAGMA user_version = 2;
BEGIN TRANSACTION;
CREATE TABLE cluster_key (
	key_id INTEGER NOT NULL, 
	position INTEGER NOT NULL, 
	secret BLOB NOT NULL, 
	PRIMARY KEY (key_id), 
	UNIQUE (position)
);
INSERT INTO "cluster_key" VALUES(7,0,X'000102030405060708090A0B0C0D0E0F101112131415161718191A1B1C1D1E1F');
CREATE TABLE data_standing (
	followed BOOLEAN NOT NULL, 
	behind BOOLEAN NOT NULL, 
	in_step_at VARCHAR(40) NOT NULL, 
	degraded_at VARCHAR(40) NOT NULL, 
	id INTEGER NOT NULL, 
	PRIMARY KEY (id), 
	CHECK (id = 1)
);
INSERT INTO "data_standing" VALUES(1,1,'2030-05-06T07:08:09+00:00','2030-05-06T07:08:09+00:00',1);
CREATE TABLE event (
	id INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, 
	at VARCHAR(40) NOT NULL, 
	kind VARCHAR(64) NOT NULL, 
	severity VARCHAR(16) NOT NULL, 
	text VARCHAR(500) NOT NULL, 
	node VARCHAR(128) NOT NULL
);
INSERT INTO "event" VALUES(1,'2030-05-06T07:08:09+00:00','became_active','info','Became active – at last','gateway-a');
CREATE TABLE event_evidence (
	event INTEGER NOT NULL, 
	position INTEGER NOT NULL, 
	text VARCHAR(500) NOT NULL, 
	PRIMARY KEY (event, position), 
	FOREIGN KEY(event) REFERENCES event (id) ON DELETE CASCADE
);
INSERT INTO "event_evidence" VALUES(1,0,'silent');
INSERT INTO "event_evidence" VALUES(1,1,'for 3 s');
CREATE TABLE guide (
	number INTEGER NOT NULL, 
	kind VARCHAR(16) NOT NULL, 
	began_at VARCHAR(128) NOT NULL, 
	"by" VARCHAR(128) NOT NULL, 
	ended_at VARCHAR(128) NOT NULL, 
	id INTEGER NOT NULL, 
	PRIMARY KEY (id), 
	CHECK (id = 1)
);
INSERT INTO "guide" VALUES(3,'extension','2030-05-06T07:08:09+00:00','gateway-a','2030-05-06T07:08:09+00:00',1);
CREATE TABLE guide_gateway (
	guide INTEGER NOT NULL, 
	position INTEGER NOT NULL, 
	node_id VARCHAR(128) NOT NULL, 
	name VARCHAR(128) NOT NULL, 
	boot VARCHAR(128) NOT NULL, 
	fingerprint VARCHAR(64) NOT NULL, 
	names VARCHAR(6000) NOT NULL, 
	not_after INTEGER NOT NULL, 
	firmware VARCHAR(128) NOT NULL, 
	version VARCHAR(128) NOT NULL, 
	PRIMARY KEY (guide, position), 
	FOREIGN KEY(guide) REFERENCES guide (id) ON DELETE CASCADE
);
INSERT INTO "guide_gateway" VALUES(1,0,'0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a','gateway-a','boot','ffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff','a.example
b.example',1900000000,'5.2.03','0.1.0');
INSERT INTO "guide_gateway" VALUES(1,1,'0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b','gateway-a','boot','ffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff','a.example
b.example',1900000000,'5.2.03','0.1.0');
CREATE TABLE identity (
	node_id VARCHAR(32) NOT NULL, 
	machine_digest VARCHAR(64) NOT NULL, 
	id INTEGER NOT NULL, 
	PRIMARY KEY (id), 
	CHECK (id = 1)
);
INSERT INTO "identity" VALUES('0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a','6276a6b4b6cf7f75567c9b223d028ede98abedb9988cf60398a36d5c0d9fef3d',1);
CREATE TABLE identity_mac (
	mac VARCHAR(17) NOT NULL, 
	port VARCHAR(32) NOT NULL, 
	PRIMARY KEY (mac)
);
INSERT INTO "identity_mac" VALUES('02:00:00:00:00:01','lan0');
INSERT INTO "identity_mac" VALUES('02:00:00:00:01:01','sync0');
CREATE TABLE joining (
	address VARCHAR(64) NOT NULL, 
	http_port INTEGER NOT NULL, 
	id INTEGER NOT NULL, 
	PRIMARY KEY (id), 
	CHECK (id = 1)
);
CREATE TABLE maintenance (
	boot_id VARCHAR(40) NOT NULL, 
	boot_s DOUBLE NOT NULL, 
	wall VARCHAR(40) NOT NULL, 
	id INTEGER NOT NULL, 
	PRIMARY KEY (id), 
	CHECK (id = 1)
);
INSERT INTO "maintenance" VALUES('boot',99.5,'2030-05-06T07:08:09+00:00',1);
CREATE TABLE pairing (
	code_hash BLOB NOT NULL, 
	boot_id VARCHAR(36) NOT NULL, 
	expires_at_s DOUBLE NOT NULL, 
	joiner VARCHAR(32) NOT NULL, 
	id INTEGER NOT NULL, 
	PRIMARY KEY (id), 
	CHECK (id = 1)
);
INSERT INTO "pairing" VALUES(X'6868686868686868686868686868686868686868686868686868686868686868','3f0c9f9e-0000-4000-8000-000000000000',1234.5,'0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b',1);
CREATE TABLE peer (
	node_id VARCHAR(32) NOT NULL, 
	name VARCHAR(128) NOT NULL, 
	firmware VARCHAR(128) NOT NULL, 
	version VARCHAR(64) NOT NULL, 
	protocol INTEGER NOT NULL, 
	http_port INTEGER NOT NULL, 
	id INTEGER NOT NULL, 
	PRIMARY KEY (id), 
	CHECK (id = 1)
);
INSERT INTO "peer" VALUES('0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b','gateway-b','5.2.03','0.1.0',5,80,1);
CREATE TABLE peer_mac (
	port VARCHAR(32) NOT NULL, 
	mac VARCHAR(17) NOT NULL, 
	PRIMARY KEY (port)
);
INSERT INTO "peer_mac" VALUES('lan0','02:00:00:00:00:02');
CREATE TABLE reserved_term (
	counter INTEGER NOT NULL, 
	id INTEGER NOT NULL, 
	PRIMARY KEY (id), 
	CHECK (id = 1)
);
INSERT INTO "reserved_term" VALUES(12,1);
CREATE TABLE retired_key (
	position INTEGER NOT NULL, 
	key_id INTEGER NOT NULL, 
	secret BLOB NOT NULL, 
	PRIMARY KEY (position)
);
INSERT INTO "retired_key" VALUES(0,6,X'3636363636363636363636363636363636363636363636363636363636363636');
CREATE TABLE revision_alias (
	revision VARCHAR(64) NOT NULL, 
	position INTEGER NOT NULL, 
	address VARCHAR(64) NOT NULL, 
	port VARCHAR(128) NOT NULL, 
	note VARCHAR(128) NOT NULL, 
	PRIMARY KEY (revision, position), 
	FOREIGN KEY(revision) REFERENCES settings_revision (digest) ON DELETE CASCADE
);
INSERT INTO "revision_alias" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',0,'10.0.0.77/32','lan0','printer');
INSERT INTO "revision_alias" VALUES('53fecd8743907da889eb79bcf2763fa2a84335e2e6a3f37e2169d4f4af775615',0,'10.0.0.77/32','lan0','printer');
CREATE TABLE revision_ancestor (
	position INTEGER NOT NULL, 
	digest VARCHAR(64) NOT NULL, 
	PRIMARY KEY (position)
);
INSERT INTO "revision_ancestor" VALUES(0,'8a744b670838d1f36680396767d042c5615cb78510b118a1b062d62e53fbe189');
CREATE TABLE revision_head (
	applied VARCHAR(64), 
	prepared VARCHAR(64), 
	"conflict" VARCHAR(64), 
	peer_digest VARCHAR(64) NOT NULL, 
	id INTEGER NOT NULL, 
	PRIMARY KEY (id), 
	CHECK (id = 1), 
	FOREIGN KEY(applied) REFERENCES settings_revision (digest), 
	FOREIGN KEY(prepared) REFERENCES settings_revision (digest), 
	FOREIGN KEY("conflict") REFERENCES settings_revision (digest)
);
INSERT INTO "revision_head" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2','53fecd8743907da889eb79bcf2763fa2a84335e2e6a3f37e2169d4f4af775615','8a744b670838d1f36680396767d042c5615cb78510b118a1b062d62e53fbe189','53fecd8743907da889eb79bcf2763fa2a84335e2e6a3f37e2169d4f4af775615',1);
CREATE TABLE revision_interface (
	revision VARCHAR(64) NOT NULL, 
	position INTEGER NOT NULL, 
	port VARCHAR(128) NOT NULL, 
	apart BOOLEAN NOT NULL, 
	node_id VARCHAR(128) NOT NULL, 
	address VARCHAR(64) NOT NULL, 
	PRIMARY KEY (revision, position), 
	FOREIGN KEY(revision) REFERENCES settings_revision (digest) ON DELETE CASCADE
);
INSERT INTO "revision_interface" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',0,'lan0',0,'0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a','10.0.0.1/24');
INSERT INTO "revision_interface" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',1,'lan0',0,'0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b','10.0.0.2/24');
INSERT INTO "revision_interface" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',2,'lan0.9',1,'0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a','10.0.0.1/24');
INSERT INTO "revision_interface" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',3,'lan0.9',1,'0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b','10.0.0.2/24');
CREATE TABLE revision_link (
	id INTEGER NOT NULL, 
	revision VARCHAR(64) NOT NULL, 
	position INTEGER NOT NULL, 
	kind VARCHAR(16) NOT NULL, 
	PRIMARY KEY (id), 
	FOREIGN KEY(revision) REFERENCES settings_revision (digest) ON DELETE CASCADE
);
INSERT INTO "revision_link" VALUES(1,'8a744b670838d1f36680396767d042c5615cb78510b118a1b062d62e53fbe189',0,'sync');
INSERT INTO "revision_link" VALUES(2,'1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',0,'sync');
INSERT INTO "revision_link" VALUES(3,'1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',1,'backup');
INSERT INTO "revision_link" VALUES(4,'1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',2,'service');
INSERT INTO "revision_link" VALUES(5,'53fecd8743907da889eb79bcf2763fa2a84335e2e6a3f37e2169d4f4af775615',0,'sync');
CREATE TABLE revision_link_end (
	link INTEGER NOT NULL, 
	position INTEGER NOT NULL, 
	node_id VARCHAR(128) NOT NULL, 
	port VARCHAR(128) NOT NULL, 
	address VARCHAR(64) NOT NULL, 
	PRIMARY KEY (link, position), 
	FOREIGN KEY(link) REFERENCES revision_link (id) ON DELETE CASCADE
);
INSERT INTO "revision_link_end" VALUES(1,0,'0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a','sync0','192.168.254.1/30');
INSERT INTO "revision_link_end" VALUES(1,1,'0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b','sync0','192.168.254.2/30');
INSERT INTO "revision_link_end" VALUES(2,0,'0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a','sync0','192.168.254.1/30');
INSERT INTO "revision_link_end" VALUES(2,1,'0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b','sync0','192.168.254.2/30');
INSERT INTO "revision_link_end" VALUES(3,0,'0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a','sync0','192.168.254.1/30');
INSERT INTO "revision_link_end" VALUES(3,1,'0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b','sync0','192.168.254.2/30');
INSERT INTO "revision_link_end" VALUES(4,0,'0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a','sync0','192.168.254.1/30');
INSERT INTO "revision_link_end" VALUES(4,1,'0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b','sync0','192.168.254.2/30');
INSERT INTO "revision_link_end" VALUES(5,0,'0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a','sync0','192.168.254.1/30');
INSERT INTO "revision_link_end" VALUES(5,1,'0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b','sync0','192.168.254.2/30');
CREATE TABLE revision_network (
	revision VARCHAR(64) NOT NULL, 
	position INTEGER NOT NULL, 
	address VARCHAR(64) NOT NULL, 
	port VARCHAR(128) NOT NULL, 
	name VARCHAR(128) NOT NULL, 
	advertise VARCHAR(16) NOT NULL, 
	dns VARCHAR(64), 
	PRIMARY KEY (revision, position), 
	FOREIGN KEY(revision) REFERENCES settings_revision (digest) ON DELETE CASCADE
);
INSERT INTO "revision_network" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',0,'10.9.0.1/24','lan0.9','Café','',NULL);
INSERT INTO "revision_network" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',1,'2001:db8:9::1/64','lan0.9','','slaac','2001:db8:9::1');
INSERT INTO "revision_network" VALUES('53fecd8743907da889eb79bcf2763fa2a84335e2e6a3f37e2169d4f4af775615',0,'10.9.0.1/24','lan0.9','Café','',NULL);
CREATE TABLE revision_node (
	revision VARCHAR(64) NOT NULL, 
	position INTEGER NOT NULL, 
	node_id VARCHAR(128) NOT NULL, 
	name VARCHAR(128) NOT NULL, 
	PRIMARY KEY (revision, position), 
	FOREIGN KEY(revision) REFERENCES settings_revision (digest) ON DELETE CASCADE
);
INSERT INTO "revision_node" VALUES('8a744b670838d1f36680396767d042c5615cb78510b118a1b062d62e53fbe189',0,'0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a','gateway-a');
INSERT INTO "revision_node" VALUES('8a744b670838d1f36680396767d042c5615cb78510b118a1b062d62e53fbe189',1,'0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b','gateway-b');
INSERT INTO "revision_node" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',0,'0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a','gateway-a');
INSERT INTO "revision_node" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',1,'0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b','gateway-b');
INSERT INTO "revision_node" VALUES('53fecd8743907da889eb79bcf2763fa2a84335e2e6a3f37e2169d4f4af775615',0,'0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a','gateway-a');
INSERT INTO "revision_node" VALUES('53fecd8743907da889eb79bcf2763fa2a84335e2e6a3f37e2169d4f4af775615',1,'0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b','gateway-b');
CREATE TABLE revision_notify (
	revision VARCHAR(64) NOT NULL, 
	position INTEGER NOT NULL, 
	name VARCHAR(200) NOT NULL, 
	kind VARCHAR(200) NOT NULL, 
	address VARCHAR(200) NOT NULL, 
	user VARCHAR(200) NOT NULL, 
	password VARCHAR(200) NOT NULL, 
	security VARCHAR(200) NOT NULL, 
	sender VARCHAR(200) NOT NULL, 
	recipients VARCHAR(2000) NOT NULL, 
	fingerprint VARCHAR(200) NOT NULL, 
	least VARCHAR(200) NOT NULL, 
	repeat_min INTEGER NOT NULL, 
	remind_h INTEGER NOT NULL, 
	enabled BOOLEAN NOT NULL, 
	PRIMARY KEY (revision, position), 
	FOREIGN KEY(revision) REFERENCES settings_revision (digest) ON DELETE CASCADE
);
INSERT INTO "revision_notify" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',0,'noc','mail','mail.example','user','secret','tls','a@example','b@example','ffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff','critical',5,0,0);
INSERT INTO "revision_notify" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',1,'log','syslog','udp://10.0.0.9','','','starttls','','','','warning',30,24,1);
INSERT INTO "revision_notify" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',2,'desk','webhook','https://desk.example/hook?hotel=1','','Schlüssel','starttls','','','','warning',30,24,1);
CREATE TABLE revision_pppoe (
	revision VARCHAR(64) NOT NULL, 
	position INTEGER NOT NULL, 
	name VARCHAR(32) NOT NULL, 
	port VARCHAR(128) NOT NULL, 
	user VARCHAR(200) NOT NULL, 
	password VARCHAR(200) NOT NULL, 
	service VARCHAR(200) NOT NULL, 
	concentrator VARCHAR(200) NOT NULL, 
	mtu INTEGER NOT NULL, 
	default_route BOOLEAN NOT NULL, 
	enabled BOOLEAN NOT NULL, 
	PRIMARY KEY (revision, position), 
	FOREIGN KEY(revision) REFERENCES settings_revision (digest) ON DELETE CASCADE
);
INSERT INTO "revision_pppoe" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',0,'isp','wan0','user','secret','svc','ac',1480,0,0);
INSERT INTO "revision_pppoe" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',1,'isp 2','wan1','user','secret','','',1492,1,1);
CREATE TABLE revision_reference (
	revision VARCHAR(64) NOT NULL, 
	position INTEGER NOT NULL, 
	address VARCHAR(64) NOT NULL, 
	PRIMARY KEY (revision, position), 
	FOREIGN KEY(revision) REFERENCES settings_revision (digest) ON DELETE CASCADE
);
INSERT INTO "revision_reference" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',0,'10.0.0.254');
INSERT INTO "revision_reference" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',1,'2001:db8::1');
INSERT INTO "revision_reference" VALUES('53fecd8743907da889eb79bcf2763fa2a84335e2e6a3f37e2169d4f4af775615',0,'10.0.0.254');
INSERT INTO "revision_reference" VALUES('53fecd8743907da889eb79bcf2763fa2a84335e2e6a3f37e2169d4f4af775615',1,'2001:db8::1');
CREATE TABLE revision_route (
	revision VARCHAR(64) NOT NULL, 
	position INTEGER NOT NULL, 
	destination VARCHAR(64) NOT NULL, 
	via VARCHAR(64) NOT NULL, 
	port VARCHAR(128), 
	PRIMARY KEY (revision, position), 
	FOREIGN KEY(revision) REFERENCES settings_revision (digest) ON DELETE CASCADE
);
INSERT INTO "revision_route" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',0,'10.99.0.0/16','10.9.0.7','lan0.9');
INSERT INTO "revision_route" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',1,'10.98.0.0/16','10.9.0.7',NULL);
INSERT INTO "revision_route" VALUES('53fecd8743907da889eb79bcf2763fa2a84335e2e6a3f37e2169d4f4af775615',0,'10.99.0.0/16','10.9.0.7','lan0.9');
INSERT INTO "revision_route" VALUES('53fecd8743907da889eb79bcf2763fa2a84335e2e6a3f37e2169d4f4af775615',1,'10.98.0.0/16','10.9.0.7',NULL);
CREATE TABLE revision_virtual_ip (
	revision VARCHAR(64) NOT NULL, 
	position INTEGER NOT NULL, 
	address VARCHAR(64) NOT NULL, 
	port VARCHAR(128) NOT NULL, 
	off_subnet BOOLEAN NOT NULL, 
	virtual_mac BOOLEAN NOT NULL, 
	PRIMARY KEY (revision, position), 
	FOREIGN KEY(revision) REFERENCES settings_revision (digest) ON DELETE CASCADE
);
INSERT INTO "revision_virtual_ip" VALUES('8a744b670838d1f36680396767d042c5615cb78510b118a1b062d62e53fbe189',0,'10.0.0.5/24','lan0',0,0);
INSERT INTO "revision_virtual_ip" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',0,'10.0.0.5/24','lan0',0,0);
INSERT INTO "revision_virtual_ip" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',1,'2001:db8::5/64','lan0',1,1);
INSERT INTO "revision_virtual_ip" VALUES('53fecd8743907da889eb79bcf2763fa2a84335e2e6a3f37e2169d4f4af775615',0,'10.0.0.5/24','lan0',0,0);
INSERT INTO "revision_virtual_ip" VALUES('53fecd8743907da889eb79bcf2763fa2a84335e2e6a3f37e2169d4f4af775615',1,'2001:db8::5/64','lan0',1,1);
CREATE TABLE settings_revision (
	digest VARCHAR(64) NOT NULL, 
	number INTEGER NOT NULL, 
	parent VARCHAR(64) NOT NULL, 
	merged VARCHAR(64) NOT NULL, 
	author VARCHAR(32) NOT NULL, 
	author_name VARCHAR(128) NOT NULL, 
	changed_at VARCHAR(40) NOT NULL, 
	key_id INTEGER NOT NULL, 
	signature BLOB NOT NULL, 
	cluster_id VARCHAR(128) NOT NULL, 
	heartbeat_ms INTEGER NOT NULL, 
	ping_pongs INTEGER NOT NULL, 
	lease_s INTEGER NOT NULL, 
	boot_hold_s INTEGER NOT NULL, 
	announce_refresh_s INTEGER NOT NULL, 
	stale_wait_s INTEGER, 
	preferred VARCHAR(128) NOT NULL, 
	preferred_delay_min INTEGER NOT NULL, 
	PRIMARY KEY (digest)
);
INSERT INTO "settings_revision" VALUES('8a744b670838d1f36680396767d042c5615cb78510b118a1b062d62e53fbe189',1,'','','0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a','gateway','2030-05-06T07:08:09+00:00',7,X'6CA2F963113A0695260C0EC21BA054301A881F3652214DF4119FDEF826E40CAB','c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1',100,5,2,3,100,60,'',10);
INSERT INTO "settings_revision" VALUES('1d24876c50aff3d4364edf92499204efca8e4ce2fd5d7d54d6894ce2343798f2',1,'','','0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a','gateway','2030-05-06T07:08:09+00:00',7,X'7355F315A9180177C01B3C7C384AAC7BEE57ABBBDD8BC71C2E4F0B9CE5024E5D','c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1',200,6,3,4,50,NULL,'0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a',5);
INSERT INTO "settings_revision" VALUES('53fecd8743907da889eb79bcf2763fa2a84335e2e6a3f37e2169d4f4af775615',1,'','','0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b','gateway','2030-05-06T07:08:09+00:00',7,X'D5E0F0419FD2C782A50E824A6E7E0F654A3C0A2D3DC011ED61C68872BEF90DD6','c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1',200,6,3,4,50,NULL,'',10);
CREATE INDEX ix_revision_link_revision ON revision_link (revision);
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('event',1);
COMMIT;
