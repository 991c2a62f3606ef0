"""Builds the agent, runs it and shuts it down. ``flask cluster agent`` starts it.

The heartbeat loop and the managers' jobs run under one APScheduler.
"""

import fcntl
import logging
import math
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from .. import features
from ..arbiter.config import ArbiterConfig
from ..arbiter.process import ArbiterProcess
from ..core import garbage_collection, logs
from ..core.agent_config import AgentConfig
from ..core.decision.model import MAX_RESTART_S
from ..core.health.alarm_journal import AlarmJournal
from ..core.heartbeat import watchdog
from ..core.heartbeat.handle import LoopHandle
from ..core.heartbeat.loop import HeartbeatLoop
from ..core.heartbeat.startup import ActiveTermFile
from ..core.heartbeat.worker_clients import ArbiterClient, ServicesClient
from ..core.i18n.sentence import Sentence
from ..core.linux import file_io
from ..core.linux.clock import boot_time_s
from ..core.node.agent import Agent
from ..core.node.api import RestartAgent
from ..core.node.app_probe import Probe, probe_web_app
from ..core.node.control_server import ControlServer
from ..core.node.election import ElectionMonitor
from ..core.node.health_checks import DISK_JOB
from ..core.node.manager import hasten_delivery
from ..core.node.readiness import ReadinessManager
from ..core.node.recovery_mode import RecoveryDispatcher
from ..core.node.scheduler import Jobs, Periodic
from ..core.node.web_app import WebAppMonitor
from ..core.rpc import restart_note
from ..core.rpc.direct_channel import DirectChannel
from ..core.rpc.http_client import Post, post
from ..core.store.background_writer import StoreWriter
from ..core.store.sqlite import StoreDamaged, StoreError
from ..errors import ClusterError
from ..files.process import FilesProcess
from ..replication.config import database_is_prepared
from ..replication.in_agent.local_tables import LocalTables
from ..replication.in_agent.manager import ReplicationManager
from ..replication.in_agent.process import ReplicatorProcess
from ..services.process import ServicesProcess
from ..startup.config import LAST_GOOD, AppConfig
from ..startup.join_check import JoinCheck
from ..startup.loader import JOB as STARTUP_JOB
from ..startup.loader import Launch
from ..startup.manager import StartupManager
from ..uplink.tracer import Tracer
from .wiring import open_store, register_features

log = logging.getLogger("flask_hsmx_cluster.agent")
#: Seconds that a restarting agent waits before it exits, so that the caller gets its reply.
EXIT_DELAY_S = 0.1
#: Period of systemd's watchdog ping in recovery mode, in seconds.
WATCHDOG_INTERVAL_S = 1.0
#: Seconds before retrying a store that is undamaged but unusable, for example on a full or missing disk.
RETRY_INTERVAL_S = 10.0
#: The exit status after an error. The service manager then restarts the agent in time for it to keep its role.
EXIT_FAILED = 70
#: Switch threads often, so that the heartbeat thread never waits long for the interpreter lock.
SWITCH_INTERVAL_S = 0.0005


class Shutdown:
    """An event that a thread or a signal sets to end the agent.

    The kernel may deliver a signal to any thread, but Python runs handlers only in the main thread, and does not wake
    it from a lock. So the main thread waits on a pipe to which every signal is written.
    """

    def __init__(self) -> None:
        self._set = False
        self._read, self._written = os.pipe2(os.O_CLOEXEC)
        os.set_blocking(self._written, False)
        signal.set_wakeup_fd(self._written, warn_on_full_buffer=False)

    def set(self) -> None:
        """Set the event. Safe to call from any thread and from signal handlers."""
        self._set = True
        with suppress(BlockingIOError):  # a full pipe wakes the reader anyway
            os.write(self._written, b"\0")

    def wait(self) -> None:
        """Block until the event is set. Main thread only."""
        while not self._set:
            os.read(self._read, 4096)


def read_config() -> AgentConfig:
    """Read the agent's configuration from the file descriptor that ``flask cluster agent`` has passed on."""
    number = os.environ.get("HSMX_CLUSTER_CONFIG_FD", "")
    if not number.isdigit():
        sys.exit("Start the agent with `flask cluster agent`, which passes it its configuration.")
    with os.fdopen(int(number), "rb") as file:
        file.seek(0)
        return AgentConfig.from_json(file.read())


def lock_state_dir(config: AgentConfig) -> int:
    """Make sure that this is the only agent of the gateway; the lock lasts as long as the process."""
    state_dir = Path(config.state_dir)
    file_io.make_directory(state_dir, 0o750)
    descriptor = os.open(state_dir / "agent.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        log.critical("Another agent is already running with the state directory %s", state_dir)
        sys.exit(1)
    return descriptor


def schedule_jobs(agent: Agent, jobs: Jobs) -> None:
    urgent = {name for manager in agent.managers for name in manager.URGENT_JOBS}

    def schedule(periodic: Periodic) -> None:
        for name, (period_s, work) in periodic.items():
            jobs.add_periodic(name, period_s, work, urgent=name in urgent)

    for manager in agent.managers:
        manager.schedule_jobs(schedule)


def run(
    config: AgentConfig,
    launch: Launch | None = None,
    *,
    post_to_peer: Post | None = None,
    probe_app: Probe = probe_web_app,
    traces_uplink: bool = True,
    waits_when_behind: bool = True,
    register: Callable[[Agent], None] | None = None,
) -> None:
    """Run the agent until SIGTERM, SIGINT, or a restart by request or by SIGHUP.

    :param post_to_peer: replaces HTTP and the direct channel as the way to the peer.
    :param register: is called like the ``register`` of one more feature.
    """
    try:
        store = open_store(config)
    except StoreError as error:
        run_recovery_mode(config, error)
        return
    writer = StoreWriter(store)
    jobs = Jobs(writer.quiet_period)
    replicator = ReplicatorProcess(config.log_level, shared=database_is_prepared(config.state_dir))
    services = ServicesProcess(config.log_level)
    arbiter_config = ArbiterConfig.from_json(config.arbiter) if config.arbiter else None
    arbiter_worker = ArbiterProcess(config.log_level) if arbiter_config else None
    arbiter = ArbiterClient(arbiter_worker, arbiter_config is not None and arbiter_config.required)
    loop = HeartbeatLoop(
        writer,
        ActiveTermFile.of(config.state_dir),
        config.heartbeat_port,
        clock_stepped=jobs.rearm,
        link=replicator,
        synchronous=config.synchronous,
        services=services,
        arbiter=arbiter,
        waits_when_behind=waits_when_behind,
    )
    heartbeat = LoopHandle(loop)
    files = FilesProcess(config.log_level)
    ended = Shutdown()
    stopped = threading.Event()
    leaving = threading.Event()

    def stop(*_: object) -> None:
        stopped.set()
        ended.set()

    def leave() -> None:
        leaving.set()
        threading.Timer(EXIT_DELAY_S, stop).start()

    agent = Agent(
        config,
        store,
        heartbeat,
        parts={
            AlarmJournal: loop.alarm_journal,
            ReplicatorProcess: replicator,
            ServicesProcess: services,
            ServicesClient: loop.services,
            ArbiterClient: arbiter,
            FilesProcess: files,
            Tracer: Tracer() if traces_uplink else None,
        },
        wake=jobs.wake,
        job_status=jobs.as_dicts,
        exit_process=leave,
        post=post_to_peer or partial(post, stalled=set()),
    )
    agent.add(WebAppMonitor(agent, agent.get(ReadinessManager), agent.status, probe_app))
    if post_to_peer is None:
        agent.rpc.direct = DirectChannel(heartbeat.send_direct_datagrams, agent.rpc.answer)
        loop.on_direct_datagram = agent.rpc.direct.receive
    register_features(agent)
    if register:
        register(agent)

    app_config = AppConfig(config, launch.variables if launch else {})
    election = agent.add(ElectionMonitor(agent, probe_app))
    election.watch(launch.seats if launch else ())
    startup = None
    if launch is not None and (launch.failure or launch.loader):
        # Allow as much time as an upgrade gets, because a machine that is still booting may be busy.
        restart_agent = partial(agent.failover.restart_agent, RestartAgent(within_s=MAX_RESTART_S))
        startup = agent.add(
            StartupManager(
                launch, app_config, restart_agent, agent.status.get_summary, election.watch, agent.get(LocalTables)
            )
        )
    if launch is not None:
        agent.add(JoinCheck(agent, launch, agent.get(ReplicationManager), startup, election.watch))

    def on_role_changed() -> None:
        for manager in agent.managers:
            manager.on_role_change()
        # Retry loading the app now, because an app that writes at startup loads only on the active gateway.
        jobs.wake(STARTUP_JOB)

    for role in ("active", "passive"):
        writer.on_event(role, on_role_changed)

    # A full disk stops the stream. The role should then move before commits cease to wait for the peer.
    loop.when_stream_stops(partial(jobs.wake, DISK_JOB))
    loop.withdraw = agent.cluster.withdraw

    def restart() -> None:
        try:
            agent.failover.restart_agent(RestartAgent())
        except ClusterError as error:
            writer.record(
                "restart_refused",
                "warning",
                Sentence("The agent was not restarted: %(why)s", why=error.message),
                (error.remedy,),
            )

    signal.signal(signal.SIGHUP, lambda *_: threading.Thread(target=restart, name="restart").start())
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, stop)
    jobs.start_heartbeat(loop.run, ended.set)
    agent.membership.resume()
    schedule_jobs(agent, jobs)
    server = ControlServer(config, agent.control, agent.cluster.is_peer_address)
    server.start()
    if agent.rpc.direct:
        agent.rpc.direct.start()
    log.info("Agent of %s is up", config.node_name)
    if launch is not None:
        app_config.save(LAST_GOOD)
    ended.wait()
    if not stopped.is_set():
        os._exit(EXIT_FAILED)
    log.info("Agent is stopping")
    watchdog.notify(watchdog.STOPPING)
    if not leaving.is_set():
        left_s = heartbeat.deliver_writes(
            lambda since: (
                agent.newest_data.are_files_under_way(since) or any(each.is_copying() for each in agent.managers)
            ),
            lambda: hasten_delivery(agent.managers),
        )
        agent.newest_data.prepare_stop(left_s)
    jobs.begin_shutdown()
    agent.status.begin_shutdown()
    if leaving.is_set():
        loop.end()
    else:
        heartbeat.stop()
    server.stop()
    if agent.rpc.direct:
        agent.rpc.direct.stop()
    for manager in agent.managers:
        manager.cancel()
    jobs.stop()
    for worker in filter(None, (services, arbiter_worker, replicator)):
        worker.stop()
    agent.newest_data.finish_stop()
    files.stop()
    writer.close()
    if startup is not None:
        startup.stop()


def run_recovery_mode(config: AgentConfig, error: StoreError) -> None:
    """Run in recovery mode until SIGTERM, SIGINT or the repair."""
    log.critical("%s %s", error.message, error.remedy)
    ended = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda *_: ended.set())
    watchdog.notify(watchdog.READY)
    features.load("api")

    def restart() -> None:
        restart_note.leave(Path(config.control_socket), RestartAgent().within_s)
        threading.Timer(EXIT_DELAY_S, ended.set).start()

    server = ControlServer(config, RecoveryDispatcher(config.state_dir, error, restart))
    server.start()
    until = math.inf if isinstance(error, StoreDamaged) else boot_time_s() + RETRY_INTERVAL_S
    while not ended.wait(WATCHDOG_INTERVAL_S) and boot_time_s() < until:
        watchdog.notify(watchdog.ALIVE)
    server.stop()


def freeze_modules() -> None:
    """Import the features, and keep all modules out of garbage collections. A full one stops the heartbeat too."""
    with garbage_collection.paused():
        features.load("api")
        features.load("agent")


def main() -> None:
    config = read_config()
    logs.set_up(config.log_level)
    logging.getLogger("apscheduler").setLevel(logging.WARNING)
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    lock = lock_state_dir(config)
    try:
        freeze_modules()
        run(config, Launch.inherit())
    except Exception as error:
        if isinstance(error, ClusterError):
            log.critical("%s %s", error.message, error.remedy)
        else:
            log.exception("The agent has failed")
        os._exit(EXIT_FAILED)  # sys.exit() would wait forever for the heartbeat thread, which is still running.
    os.close(lock)
