/**
 * Runs one case on a healthy cluster: blocks the link, watches, repairs it, and waits for the recovery.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { setTimeout as sleep } from "node:timers/promises";
import { messageOf, pause, present, Scope, systemClock } from "../../../base/mod.ts";
import { moveRaftLeader } from "../../incidents/faults.ts";
import { assertNoRowLost, SELECT_ROWS } from "../../incidents/observer.ts";
import { PORTS } from "../../incidents/testbed/host.ts";
import { queryThrough, type Router, routerOf } from "../../incidents/testbed/router.ts";
import { waitFor } from "../../incidents/testbed/testbed.ts";
import { NetworkNamespace } from "../../kits/base/network.ts";
import { type Ledger, LEDGER_TABLE, type LedgerRow, startLedger } from "../../kits/postgres/mod.ts";
import type { Deployment } from "../deployment.ts";
import { Monitor } from "../monitor.ts";
import { blockedLinks, type Fault, type Role, ROLES } from "./cases.ts";
import { type Expectation, expectationOf } from "./model.ts";
import { type Attempt, durationMs, type Observation, RECOVERY_MS } from "./verdict.ts";

const LOGIN_INTERVAL_MS = 1000;
/** Established sessions write more often, so that a failover has recent commits to lose. */
const SESSIONS = { writers: 3, everyMs: 100, spread: true };
const SERVER_ADDRESS = "host(inet_server_addr())";
const TABLE = "bridge matrix";
/** The exit code of `timeout`. */
const TIMED_OUT = 124;

/** Adds a line to the case's timeline. */
export type Report = (text: string) => void;

/** The hosts' routers, by their roles at the start of a case. */
type Cast = Readonly<Record<Role, Router>>;

async function castOf(deployment: Deployment): Promise<Cast> {
  const primary = await deployment.testbed.primary();
  const [standby, otherStandby] = deployment.voters.filter((voter) => voter !== primary);
  return {
    "primary": routerOf(primary),
    "standby": routerOf(present(standby, "a standby")),
    "other-standby": routerOf(present(otherStandby, "a second standby")),
    "replica": routerOf(deployment.replica),
    "application": deployment.application,
  };
}

/** Drops packets on the bridge, where all links are cut at one moment, and where this process's clients do not pass. */
async function block(fault: Fault, cast: Cast): Promise<AsyncDisposable> {
  const port = PORTS[fault.port];
  const matches = blockedLinks(fault).flatMap((link) => {
    const [from, to] = [cast[link.from].host.address, cast[link.to].host.address];
    const request = `ip saddr ${from} ip daddr ${to} tcp dport ${port}`;
    const response = `ip saddr ${to} ip daddr ${from} tcp sport ${port}`;
    return fault.drops === "new" ? [`${request} tcp flags & (syn | ack) == syn`] : [request, response];
  });
  const bridge = NetworkNamespace.current();
  await bridge.nft(
    `add table ${TABLE}`,
    `add chain ${TABLE} links { type filter hook prerouting priority 0; }`,
    ...matches.map((match) => `add rule ${TABLE} links ${match} drop`),
  );
  return { [Symbol.asyncDispose]: async () => void await bridge.nft(`delete table ${TABLE}`) };
}

/** Some links carry no traffic at rest, so a counter of dropped packets would prove nothing. */
async function verifyBlocked(fault: Fault, cast: Cast): Promise<void> {
  for (const { from, to } of blockedLinks(fault)) {
    const connect = `timeout 1 bash -c ': </dev/tcp/${cast[to].host.address}/${PORTS[fault.port]}'`;
    assertEquals((await cast[from].host.trySh(connect)).code, TIMED_OUT, `The link from ${from} to ${to} is open`);
  }
}

/** All that is written to one cluster. A delayed packet can still insert a row in a later case, so none is reused. */
export class Writes implements AsyncDisposable {
  readonly #sessions: Ledger;
  readonly #rows: LedgerRow[] = [];
  #count = 0;

  constructor(private readonly deployment: Deployment) {
    this.#sessions = startLedger({ hosts: deployment.voters.map((voter) => voter.router), ...SESSIONS });
  }

  /** Inserts a row in a new session, and returns the address of the server that acknowledged it. */
  async insertThrough(router: Router): Promise<string> {
    const [writer, number, sentMs] = [SESSIONS.writers + 1, ++this.#count, performance.now()];
    const sql = `insert into ${LEDGER_TABLE} values (${writer}, ${number}) returning ${SERVER_ADDRESS}`;
    const address = await queryThrough(router, sql);
    this.#rows.push({ writer, number, sentMs, endMs: performance.now(), outcome: "acknowledged", why: "" });
    return address;
  }

  async assertNoneLost(): Promise<void> {
    const rows = [...this.#rows, ...this.#sessions.rows()];
    const primary = await this.deployment.testbed.primary();
    assertNoRowLost(rows, await primary.sql(SELECT_ROWS));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#sessions.stop();
  }
}

/** New sessions through every router. None waits for an earlier one, so a hanging session hides no recovery. */
class Clients implements AsyncDisposable {
  readonly writes = new Map<Role, Attempt[]>(ROLES.map((role) => [role, []]));
  readonly reads = new Map<Role, Attempt[]>(ROLES.map((role) => [role, []]));
  readonly #scope = new Scope();

  constructor(private readonly cast: Cast, expected: Expectation, writes: Writes, private readonly report: Report) {
    const write = (router: Router): Promise<string> => writes.insertThrough(router);
    const read = (router: Router): Promise<string> =>
      queryThrough(router, `select ${SERVER_ADDRESS}`, { port: router.ports.readOnly });
    this.#scope.spawn(async (signal) => {
      while (!signal.aborted) {
        for (const role of ROLES) {
          this.#scope.spawn(() => this.#attempt(role, "writes", write));
          if (expected.routers[role].avoidsStandby) this.#scope.spawn(() => this.#attempt(role, "reads", read));
          await pause(systemClock(), LOGIN_INTERVAL_MS / ROLES.length, signal);
        }
      }
    });
  }

  /** Whether a session that began after this time has committed through each router. */
  haveAllCommitted(sinceMs: number): boolean {
    return this.writes.values().every((writes) => writes.some(({ server, startMs }) => server && startMs > sinceMs));
  }

  async #attempt(role: Role, kind: "writes" | "reads", run: (router: Router) => Promise<string>): Promise<void> {
    const router = this.cast[role];
    const startMs = performance.now();
    let server: Role | null = null;
    try {
      const address = await run(router);
      // A node's router may reach its own server over loopback.
      server = ROLES.find((one) => this.cast[one].host.address === address) ?? role;
    } catch (error) {
      this.report(`  one of the ${kind} through ${router.name} failed: ${messageOf(error)}`);
    }
    this[kind].get(role)?.push({ startMs, endMs: performance.now(), server });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#scope.close();
  }
}

export interface Trial {
  readonly observed: Observation;
  /** What is wrong with the data, or why the cluster did not recover. */
  readonly errors: readonly string[];
}

/** Throws if the case could not be set up, or the cluster has no Raft leader even after the repair. */
export async function runTrial(
  deployment: Deployment,
  writes: Writes,
  fault: Fault,
  report: Report,
): Promise<Trial> {
  const expected = expectationOf(fault);
  const { testbed } = deployment;
  const cast = await castOf(deployment);
  const leader = cast[fault.leader].host;
  await moveRaftLeader(testbed, leader);
  await deployment.untilHealthy();
  const [{ epoch: firstEpoch } = { epoch: 0 }] = await testbed.history();
  report(ROLES.map((role) => `${role} is ${cast[role].name}`).join(", "));

  await using scope = new Scope();
  const monitor = scope.use(new Monitor(deployment, { report }));
  const clients = scope.use(new Clients(cast, expected, writes, report));
  await waitFor("every router commits", () => clients.haveAllCommitted(0));
  assert(await testbed.leader() === leader, "The Raft leader has changed before the fault");

  let faultMs: number;
  {
    await using _blocked = await block(fault, cast);
    faultMs = performance.now();
    report("The fault begins");
    await Promise.all([verifyBlocked(fault, cast), sleep(durationMs(expected))]);
  }
  const repairMs = faultMs + durationMs(expected);
  report("The fault is repaired");

  const errors: string[] = [];
  const recoveryMs = await waitFor("everything is healthy", async () => {
    await deployment.assertHealthy();
    assert(clients.haveAllCommitted(repairMs), "A router does not commit");
    return performance.now() - repairMs;
  }, RECOVERY_MS).catch((error) => {
    errors.push(messageOf(error));
    return Infinity;
  });
  await scope.close();
  await writes.assertNoneLost().catch((error) => errors.push(messageOf(error)));

  const status = await testbed.status();
  const failovers = (await testbed.history()).filter(({ epoch }) => epoch > firstEpoch).toReversed();
  for (const { from, to, reason, detail } of failovers) report(`Failover from ${from} to ${to}: ${reason}: ${detail}`);
  const roleOf = (id: number): Role =>
    present(ROLES.find((role) => cast[role].host === testbed.findHost(status, id)), `the role of node ${id}`);

  const samplesInFault = <T extends { atMs: number }>(samples: readonly T[]): T[] =>
    samples.filter(({ atMs }) => atMs >= faultMs && atMs < repairMs).map((one) => ({
      ...one,
      atMs: one.atMs - faultMs,
    }));
  const attemptsInFault = (attempts: readonly Attempt[] = []): Attempt[] =>
    attempts.filter(({ startMs, endMs }) => startMs >= faultMs && endMs < repairMs)
      .map(({ startMs, endMs, server }) => ({ startMs: startMs - faultMs, endMs: endMs - faultMs, server }));
  const routers = Object.fromEntries(ROLES.map((role) => [role, {
    writes: attemptsInFault(clients.writes.get(role)),
    reads: attemptsInFault(clients.reads.get(role)),
    probes: samplesInFault(monitor.probes.filter(({ router }) => router === cast[role].name)),
  }]));
  const observed: Observation = {
    routers: routers as unknown as Observation["routers"],
    statuses: samplesInFault(monitor.statuses),
    // One that has chosen no primary yet shows as a failure to recover.
    failovers: failovers.filter(({ to }) => to !== 0).map(({ to }) => roleOf(to)),
    recoveryMs,
  };
  return { observed, errors };
}
