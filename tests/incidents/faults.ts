/**
 * Faults and checks that replays of several areas share.
 *
 * @module
 */
import { WHOLE_LINK } from "../stand/network.ts";
import { connectPostgres, WireError } from "../kits/postgres/mod.ts";
import type { Scene } from "./replay.ts";
import { type Host, PGDATA, PORTS } from "./testbed/host.ts";
import { type Testbed, waitFor } from "./testbed/testbed.ts";

const LOGIN_TIMEOUT_MS = 3000;
const FIREWALL = "inet firewall";

/** Runs an action, and returns "ok", or the SQLSTATE of its error, or "timeout" or "lost" if there is none. */
export async function outcomeOf(action: () => Promise<unknown>): Promise<string> {
  try {
    await action();
    return "ok";
  } catch (error) {
    if (!(error instanceof WireError)) throw error;
    return error.code || error.failure;
  }
}

/** Logs in to a host's PostgreSQL port as the application. See {@linkcode outcomeOf} for the result. */
export function tryLogin(host: Host, database = "postgres"): Promise<string> {
  return outcomeOf(async () => {
    const address = { ...host.router, port: PORTS.postgres };
    using _session = await connectPostgres({ address, database, timeoutMs: LOGIN_TIMEOUT_MS });
  });
}

/** Changes all links between a host and the other hosts. Clients still reach it. */
export function changeLinks({ network }: Testbed, host: Host, change: Partial<typeof WHOLE_LINK>): Promise<void> {
  return network.change((from, to) => from === host.id || to === host.id, change);
}

export function restoreLinks({ network }: Testbed): Promise<void> {
  return network.change(() => true, WHOLE_LINK);
}

/** Adds an nftables rule, such as `tcp dport 5432`, and counts the packets that match. */
export async function addFirewallRule(
  host: Host,
  match: string,
  verdict = "drop",
  hook: "input" | "output" = "input",
): Promise<void> {
  await host.sh(`nft 'table ${FIREWALL} {
    chain ${hook} { type filter hook ${hook} priority 0; ${match} counter ${verdict}; }
  }'`);
}

export async function hasFirewallMatched(host: Host): Promise<boolean> {
  return /packets [1-9]/.test(await host.sh(`nft list table ${FIREWALL}`));
}

export async function clearFirewall(host: Host): Promise<void> {
  await host.sh(`nft delete table ${FIREWALL}`);
}

/** Kills the primary after it has written WAL that no standby receives, and waits for the failover. */
export async function crashWithDivergedWal({ testbed, primary }: Scene, host = primary): Promise<void> {
  const standbys = [...testbed.nodes].filter((other) => other !== host && other.isRunning);
  const rule = `ip saddr ${testbed.network.hostOf(host.id)} tcp sport ${PORTS.postgres}`;
  for (const standby of standbys) await addFirewallRule(standby, rule);
  await host.sql(`
    set statement_timeout = 0;
    set synchronous_commit = local;
    create table unreplicated as select generate_series(1, 10000)`);
  await host.kill();
  await waitFor(`${host.name} is replaced`, async () => await testbed.primary() !== host);
  for (const standby of standbys) await clearFirewall(standby);
}

/** Like {@linkcode crashWithDivergedWal}, but the standbys see their connections close, as in an ordinary crash. */
export async function crashWithUnsentWal({ primary }: Scene): Promise<void> {
  using session = await primary.connect();
  await primary.signal(/^postgres: .*walsender/, "STOP");
  await session.query("set synchronous_commit = local; create table unreplicated as select generate_series(1, 10000)");
  await primary.kill();
}

/** Starts the crashed primary, and suspends its pg_rewind while that copies files from the new primary. */
export async function suspendRewind(crashed: Host, successor: Host): Promise<void> {
  await successor.sql("create table filler as select repeat('x', 1000) from generate_series(1, 40000); checkpoint");
  const file = `${PGDATA}/${await successor.sql("select pg_relation_filepath('filler')")}`;
  await crashed.powerOn();
  // Only the real rewind creates the file, and not its dry run.
  await crashed.sh(`until [ -s ${file} ]; do sleep 0.005; done; pkill -STOP -x pg_rewind`);
}

/** Commits a transaction that writes this much WAL. */
export function writeWal(host: Host, megabytes: number): Promise<string> {
  return host.sql(
    `select pg_logical_emit_message(true, 'load', repeat('x', 1 << 20)) from generate_series(1, ${megabytes})`,
  );
}

/** Switches over, by default to a node of pgraft's choice, and returns the new primary once the cluster is healthy. */
export async function switchOver(testbed: Testbed, target?: Host): Promise<Host> {
  await testbed.ctl(`switchover ${target?.name ?? ""} --yes`);
  return await testbed.untilHealthy();
}

export async function moveRaftLeader(testbed: Testbed, target: Host): Promise<void> {
  if (await testbed.leader() !== target) await testbed.ctl(`raft transfer ${target.name}`);
  await waitFor(`${target.name} is the Raft leader`, async () => await testbed.leader() === target);
}
