PRAGMA user_version = 1;
BEGIN TRANSACTION;
CREATE TABLE cluster (id TEXT, node TEXT, after INTEGER);
INSERT INTO "cluster" VALUES('c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1','0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a',3);
CREATE TABLE event (gateway INTEGER, id INTEGER, at REAL, kind TEXT, severity TEXT, body TEXT, UNIQUE (gateway, id));
INSERT INTO "event" VALUES(1,4,1904281689.0,'active','warning','[{"id": 4, "at": "2030-05-06T07:08:09+00:00", "kind": "active", "severity": "warning", "text": "Caf\u00e9 is gone.", "evidence": ["Caf\u00e9 is gone."]}, {"Caf\u00e9 is gone.": ["%(name)s is gone.", {"name": "Caf\u00e9"}]}]');
INSERT INTO "event" VALUES(2,4,1904281689.0,'passive','warning','[{"id": 4, "at": "2030-05-06T07:08:09+00:00", "kind": "passive", "severity": "warning", "text": "Caf\u00e9 is gone.", "evidence": ["Caf\u00e9 is gone."]}, {"Caf\u00e9 is gone.": ["%(name)s is gone.", {"name": "Caf\u00e9"}]}]');
CREATE TABLE gateway (number INTEGER PRIMARY KEY AUTOINCREMENT, node TEXT NOT NULL UNIQUE);
INSERT INTO "gateway" VALUES(1,'0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a');
INSERT INTO "gateway" VALUES(2,'0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b');
CREATE TABLE sample (gateway INTEGER, id INTEGER, at REAL, role TEXT, peer_role TEXT, off_since REAL, edge INTEGER,
                     rtt_ms REAL, loss_percent REAL, lag_bytes INTEGER, kept_bytes INTEGER,
                     PRIMARY KEY (gateway, id)) WITHOUT ROWID;
INSERT INTO "sample" VALUES(1,1,1904281689.0,'active','passive',1904281089.0,1,NULL,NULL,NULL,NULL);
INSERT INTO "sample" VALUES(1,2,1904281749.0,'active','passive',NULL,0,0.25,1.5,4096,8589934592);
INSERT INTO "sample" VALUES(2,1,1904281689.0,'passive','active',1904281089.0,1,NULL,NULL,NULL,NULL);
INSERT INTO "sample" VALUES(2,2,1904281749.0,'passive','active',NULL,0,0.25,1.5,4096,8589934592);
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('gateway',2);
COMMIT;
