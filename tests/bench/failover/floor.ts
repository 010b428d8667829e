import { join } from "node:path";
import { parseLsn, pollUntil, present, sendSignal, systemClock } from "../../../base/mod.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { chownToNodeUser, runAsNodeUser, until } from "../../kits/nodes/mod.ts";
import { endAllIn } from "../../kits/postgres/cluster.ts";
import {
  connectPostgres,
  LEDGER_TABLE,
  pidsInDirectory,
  SHORT_TIMEOUTS,
  startLedger,
  type WireConnection,
} from "../../kits/postgres/mod.ts";
import { findProgram } from "../../kits/programs.ts";
import { longestWriteGap } from "../measure/write_gap.ts";

const HOST = "127.0.0.1";
const FIRST_ROWS = 50;
const POLLING = { clock: systemClock(), timeoutMs: 60_000, everyMs: 2 };
/** What pgraft sets too, and what matters for a promotion. */
const SETTINGS = `
listen_addresses = '${HOST}'
unix_socket_directories = ''
synchronous_standby_names = 'ANY 1 (*)'
wal_log_hints = on
dynamic_shared_memory_type = mmap
wal_retrieve_retry_interval = 100ms
`;

async function value(session: WireConnection, sql: string): Promise<string> {
  return (await session.query(sql)).rows[0]?.[0] ?? "";
}

async function untilTrue(session: WireConnection, sql: string): Promise<void> {
  const isTrue = async (): Promise<true | null> => await value(session, sql) === "t" || null;
  present(await pollUntil(isTrue, POLLING), sql);
}

async function pointAt(session: WireConnection, port: number | null): Promise<void> {
  const conninfo = port === null ? "" : `host=${HOST} port=${port} user=postgres`;
  await session.query(`alter system set primary_conninfo = '${conninfo}'`);
  await session.query("select pg_reload_conf()");
}

/** Returns where the standby's WAL ends. */
async function cutOff(session: WireConnection): Promise<number> {
  await pointAt(session, null);
  await untilTrue(session, "select not exists (select from pg_stat_wal_receiver)");
  return parseLsn(await value(session, "select pg_last_wal_receive_lsn()")) ?? 0;
}

/** Starts a primary and two standbys from a template, and returns a session with each. */
async function startServers(root: string, ports: readonly number[]): Promise<WireConnection[]> {
  const control = findProgram("pg_ctl");
  const sessions: WireConnection[] = [];
  for (const [at, port] of ports.entries()) {
    const dataDir = join(root, `server${at}`);
    await runAsNodeUser("cp", "-a", join(root, "template"), dataDir);
    if (at > 0) await runAsNodeUser("touch", join(dataDir, "standby.signal"));
    const words = ["-D", dataDir, "-l", `${dataDir}.log`, "-o", `-p ${port}`];
    await runAsNodeUser(control, "start", ...words);
    const session = await connectPostgres({ address: { host: HOST, port } });
    sessions.push(session);
    if (at > 0) await pointAt(session, ports[0] ?? 0);
  }
  await runAsNodeUser("sync", "--file-system", root);
  return sessions;
}

/** Nothing is detected and nothing agreed: the script knows of the kill, and has its sessions open. */
async function failOverByHand(root: string): Promise<number> {
  const ports = allocatePorts(3);
  using stack = new DisposableStack();
  const [primary, ...standbys] = (await startServers(root, ports)).map((one) => stack.use(one));
  const old = present(primary, "a primary");
  await untilTrue(old, "select count(*) = 2 from pg_stat_replication where state = 'streaming'");
  await old.query(`create table ${LEDGER_TABLE} (writer int, number int)`);
  const hosts = ports.map((port) => ({ host: HOST, port }));
  await using ledger = startLedger({ ...SHORT_TIMEOUTS, hosts, writers: 1, everyMs: 1 });
  await ledger.untilAcknowledged(FIRST_ROWS);
  const doomed = pidsInDirectory(join(root, "server0"));
  const startMs = performance.now();
  for (const pid of doomed) sendSignal(pid, "SIGKILL");
  const [first = 0, second = 0] = await Promise.all(standbys.map(cutOff));
  const best = first >= second ? 0 : 1;
  await Promise.all([
    present(standbys[best], "the winner").query("select pg_promote(false)"),
    pointAt(present(standbys[1 - best], "the other"), ports[best + 1] ?? 0),
  ]);
  await ledger.untilAcknowledged(FIRST_ROWS);
  const acknowledged = ledger.rows().filter(({ outcome }) => outcome === "acknowledged").map(({ sentMs, endMs }) => ({
    sentMs,
    ackMs: endMs,
  }));
  return longestWriteGap(acknowledged, startMs, Infinity).endMs - startMs;
}

/** Measures what a failover takes PostgreSQL itself, without pgraft. Returns each round's time without writes. */
export async function measureFloor(rounds: number, parent: string | undefined): Promise<number[]> {
  const root = await Deno.realPath(await Deno.makeTempDir({ prefix: "pgraft-floor-", ...parent && { dir: parent } }));
  try {
    await chownToNodeUser(root);
    const template = join(root, "template");
    await runAsNodeUser(findProgram("initdb"), "-D", template, "-U", "postgres", "-A", "trust", "--no-sync");
    await Deno.writeTextFile(join(template, "postgresql.conf"), SETTINGS, { append: true });
    const gapsMs: number[] = [];
    while (gapsMs.length < rounds) {
      gapsMs.push(await failOverByHand(root));
      await stopServers(root);
    }
    return gapsMs;
  } finally {
    await endAllIn(root);
    await Deno.remove(root, { recursive: true });
  }
}

async function stopServers(root: string): Promise<void> {
  for (const at of [0, 1, 2]) {
    const dataDir = join(root, `server${at}`);
    for (const pid of pidsInDirectory(dataDir)) sendSignal(pid, "SIGQUIT");
    await until(() => pidsInDirectory(dataDir).length === 0 || null, { what: "a server has stopped" });
    await Deno.remove(dataDir, { recursive: true });
  }
}
