/**
 * Counts the routers' false alarms during routine work: switchovers, rolling restarts, joins and a stranger's failed
 * logins. There must be none. The soak runs this as `health/false-alarms`; `--minutes N` sets its length.
 *
 * @module
 */
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { pause, present, Scope, systemClock } from "../../base/mod.ts";
import { assertNoRowLost, note, SELECT_ROWS } from "../incidents/observer.ts";
import { describeFinding } from "../incidents/replay.ts";
import { DATA_DIR, type Host } from "../incidents/testbed/host.ts";
import { type LoginOptions, queryThrough, routerOf } from "../incidents/testbed/router.ts";
import { waitFor } from "../incidents/testbed/testbed.ts";
import { print } from "../kits/base/print.ts";
import { startLedger } from "../kits/postgres/mod.ts";
import { enterPrivateNetwork, hasPrivateNetwork } from "../stand/system.ts";
import { Deployment } from "./deployment.ts";
import { type Absence, findFailedProbes, findRouterAlarms, findWithdrawals } from "./figures.ts";
import { Monitor } from "./monitor.ts";

/** Long enough for two self-tests to fail, and short enough that failures in two operations fall into one minute. */
const REST_MS = 12_000;
/** A probe that was sent this long before a stop can still meet it. */
const PROBE_IN_FLIGHT_MS = 2000;
const STRANGER_INTERVAL_MS = 300;
const WRITE_INTERVAL_MS = 250;

const STRANGER_LOGINS: readonly LoginOptions[] = [
  { password: "guess" },
  { user: "admin", password: "guess" },
  { user: "postgres", password: "guess" },
  { user: "pgraft_login_check", password: "guess" },
  { database: "missing", password: "guess" },
  { usesTls: false, password: "guess" },
];

/** An operator's routine work. Each operation starts and ends with the same four nodes. */
class Routine {
  readonly absences: Absence[] = [];
  /** The number of completed operations, by their description. */
  readonly counts = new Map<string, number>();

  constructor(private readonly deployment: Deployment, private readonly spare: Host) {}

  async runUntil(deadlineMs: number): Promise<void> {
    const { testbed } = this.deployment;
    const operations: Record<string, () => Promise<unknown>> = {
      "switchovers": () => testbed.ctl("switchover --yes"),
      "joins of a replica": () => this.#joinAndLeave("--replica"),
      "rolling restarts of PostgreSQL": () => testbed.ctl("restart --yes"),
      "rolling restarts of pgraft": () => this.#restartEach("systemctl restart pgraft"),
      "joins of a voter": () => this.#joinAndLeave(""),
      "rolling stops and starts": () => this.#restartEach("systemctl stop pgraft; systemctl start pgraft"),
    };
    while (true) {
      for (const [name, operation] of Object.entries(operations)) {
        if (performance.now() >= deadlineMs) return;
        note(`Next: ${name}`);
        await operation();
        await this.deployment.untilHealthy();
        this.counts.set(name, (this.counts.get(name) ?? 0) + 1);
        await sleep(REST_MS);
      }
    }
  }

  async #restartEach(script: string): Promise<void> {
    for (const node of this.deployment.testbed.nodes) {
      note(`${node.name}: ${script}`);
      await this.#whileAbsent(node, async () => {
        await node.sh(script);
        await untilReady(node);
      });
      await this.deployment.untilHealthy();
    }
  }

  async #joinAndLeave(flags: string): Promise<void> {
    const { deployment, spare } = this;
    const { testbed } = deployment;
    await this.#whileAbsent(spare, async () => {
      await testbed.init(spare, `--join '${await testbed.createJoinToken()}' ${flags}`);
      await spare.sh("systemctl start pgraft");
      testbed.nodes.add(spare);
      await untilReady(spare);
    });
    await deployment.untilHealthy();
    await sleep(REST_MS);

    note(`Removing ${spare.name}`);
    await this.#whileAbsent(spare, async () => {
      // Each join gives the host a new node ID and name.
      const status = await testbed.status();
      const member = present(status.members.find(({ id }) => testbed.findHost(status, id) === spare), "the new node");
      await testbed.ctl(`node remove ${member.id} --yes`);
      testbed.nodes.delete(spare);
      await spare.kill();
    });
    await spare.boot();
    await spare.sh(`rm -rf /etc/pgraft; find ${DATA_DIR} -mindepth 1 -delete`);
  }

  /** Excuses the probes of a node's router while an action runs. Findings about it still count. */
  async #whileAbsent(node: Host, action: () => Promise<void>): Promise<void> {
    const fromMs = performance.now() - PROBE_IN_FLIGHT_MS;
    try {
      await action();
    } finally {
      this.absences.push({ router: node.name, fromMs, untilMs: performance.now() });
    }
  }
}

async function untilReady(node: Host): Promise<void> {
  await waitFor(`the router of ${node.name} is ready`, () => routerOf(node).isReady());
}

/** Tries wrong logins on both ports of every router. Returns how many have failed. */
async function guessPasswords(deployment: Deployment, signal: AbortSignal): Promise<number> {
  let failures = 0;
  while (true) {
    for (const login of STRANGER_LOGINS) {
      for (const router of deployment.routers) {
        for (const port of [router.ports.readWrite, router.ports.readOnly]) {
          if (signal.aborted) return failures;
          await queryThrough(router, "select 1", { ...login, port }).catch(() => failures++);
          await pause(systemClock(), STRANGER_INTERVAL_MS, signal);
        }
      }
    }
  }
}

/** Returns whether the run passed. */
async function run(minutes: number): Promise<boolean> {
  await using deployment = new Deployment();
  const { testbed } = deployment;
  await deployment.start();
  const routine = new Routine(deployment, await testbed.addHost());

  await using scope = new Scope();
  const monitor = scope.use(new Monitor(deployment));
  const hosts = Array.from(testbed.nodes, (node) => node.router);
  const ledger = scope.use(startLedger({ hosts, writers: hosts.length, everyMs: WRITE_INTERVAL_MS, spread: true }));
  const failedLogins = guessPasswords(deployment, scope.signal);

  const startMs = performance.now();
  const isComplete = await routine.runUntil(startMs + minutes * 60_000).then(() => true, (error) => {
    print(`Failed to complete an operation: ${Deno.inspect(error)}`);
    return false;
  });
  await scope.close();

  const alarms = findRouterAlarms(monitor.statuses);
  const failedProbes = findFailedProbes(monitor.probes, routine.absences);
  const withdrawals = findWithdrawals(monitor.probes, routine.absences);
  for (const alarm of alarms) print(`Failed: ${describeFinding(alarm)}`);
  for (const [router, probes] of Map.groupBy(withdrawals, ({ router }) => router)) {
    const times = probes.map(({ atMs }) => new Date(performance.timeOrigin + atMs).toISOString().slice(11, 21));
    print(`Failed: a load balancer would have withdrawn ${router}, at ${times.join(", ")}`);
  }
  const work = [...routine.counts, ["failed logins", await failedLogins]].map(([name, count]) => `${name}: ${count}`);
  print(`In ${((performance.now() - startMs) / 60_000).toFixed(1)} min, ${work.join("; ")}`);
  print(`Router findings: ${alarms.length} in ${monitor.statuses.length} statuses (bar: 0)`);
  print(`Failed probes of running routers: ${failedProbes.length} of ${monitor.probes.length}`);
  print(`Withdrawals by a load balancer: ${withdrawals.length} (bar: 0)`);

  const hasPassed = isComplete && alarms.length === 0 && withdrawals.length === 0;
  if (!hasPassed) print(`The logs are in ${await deployment.saveLogs("false-alarms")}`);
  assertNoRowLost(ledger.rows(), await (await testbed.primary()).sql(SELECT_ROWS));
  return hasPassed;
}

const { values } = parseArgs({ args: Deno.args, options: { minutes: { type: "string", default: "60" } } });
if (!(Number(values.minutes) > 0)) throw new Error("--minutes must be a number above 0");
if (!hasPrivateNetwork()) await enterPrivateNetwork([Deno.execPath(), "run", "-A", Deno.mainModule, ...Deno.args]);
Deno.exit(await run(Number(values.minutes)) ? 0 : 1);
