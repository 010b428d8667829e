/**
 * Measures how long any node says "Healthy" after a router in contact has lost its way to the primary, in a cluster with
 * ten standalone routers. No client logs in meanwhile, so the routers have to notice it themselves. The gate runs this
 * as `health/detection`; arguments select faults by name.
 *
 * @module
 */
import { assertRejects } from "@std/assert";
import { setTimeout as sleep } from "node:timers/promises";
import { present } from "../../base/mod.ts";
import { addFirewallRule, clearFirewall } from "../incidents/faults.ts";
import { note } from "../incidents/observer.ts";
import { type Host, PORTS } from "../incidents/testbed/host.ts";
import { queryThrough, type Router, routerOf } from "../incidents/testbed/router.ts";
import { print } from "../kits/base/print.ts";
import { enterPrivateNetwork, hasPrivateNetwork } from "../stand/system.ts";
import { Deployment } from "./deployment.ts";
import { formatSeconds, timeUntilNotHealthyMs } from "./figures.ts";
import { Monitor } from "./monitor.ts";

const STANDALONE_ROUTERS = 10;
const BAR_MS = 15_000;
/** The status must not return to "Healthy" either. */
const WATCH_MS = 30_000;
const STATUS_INTERVAL_MS = 250;
/** A router remembers failures for a minute, and would report the next fault sooner than it does a first one. */
const FORGET_MS = 60_000;

/** A fault that is in place. */
interface Outage {
  /** A router whose clients cannot log in. */
  readonly victim: Router;
  repair(): Promise<unknown>;
}

/** `lone` is the standalone router that has a host to itself. */
type Inject = (deployment: Deployment, lone: Router) => Promise<Outage>;

async function dropNewConnections(victim: Router, servers: readonly Host[]): Promise<Outage> {
  const destination = `ip daddr { ${servers.map(({ address }) => address).join(", ")} } tcp dport ${PORTS.postgres}`;
  await addFirewallRule(victim.host, `${destination} tcp flags & (syn | ack) == syn`, "drop", "output");
  return { victim, repair: () => clearFirewall(victim.host) };
}

const FAULTS: Readonly<Record<string, Inject>> = {
  "application-cannot-connect": async ({ testbed }, lone) => dropNewConnections(lone, [await testbed.primary()]),

  "replica-cannot-connect": async ({ testbed, replica }) =>
    dropNewConnections(routerOf(replica), [await testbed.primary()]),

  "application-reaches-only-the-old-primary": async ({ testbed }, lone) => {
    const outage = await dropNewConnections(lone, await testbed.standbys());
    await testbed.ctl("switchover --yes");
    return outage;
  },

  "no-handshake-succeeds": async ({ testbed }, lone) => {
    // The certificates have ECDSA keys. Established connections continue.
    await testbed.ctl("config set ssl_ciphers=ECDHE-RSA-AES256-GCM-SHA384 ssl_max_protocol_version=TLSv1.2 --yes");
    const repair = (): Promise<string> =>
      testbed.ctl("config set --unset ssl_ciphers --unset ssl_max_protocol_version --yes");
    return { victim: lone, repair };
  },
};

/** Returns whether the bar was met. */
async function measure(deployment: Deployment, lone: Router, name: string): Promise<boolean> {
  await deployment.untilHealthy();
  note(`Injecting ${name}`);
  const monitor = new Monitor(deployment, { statusIntervalMs: STATUS_INTERVAL_MS });
  const outage = await present(FAULTS[name], `the fault ${name}`)(deployment, lone);
  const faultMs = performance.now();
  await sleep(WATCH_MS);
  await monitor[Symbol.asyncDispose]();
  await assertRejects(() => queryThrough(outage.victim, "select 1"), "The fault did not take effect");

  const tookMs = timeUntilNotHealthyMs(monitor.statuses, faultMs);
  const hasPassed = tookMs !== null && tookMs <= BAR_MS;
  const figure = tookMs === null ? `more than ${formatSeconds(WATCH_MS)}` : formatSeconds(tookMs);
  print(`${hasPassed ? "passed" : "FAILED"} ${name}: ${figure} until no node said "Healthy" (bar: ${BAR_MS / 1000} s)`);
  if (!hasPassed) print(`  Its logs are in ${await deployment.saveLogs(`detection/${name}`)}`);

  await outage.repair();
  await deployment.untilHealthy();
  return hasPassed;
}

async function run(names: readonly string[]): Promise<boolean> {
  await using deployment = new Deployment();
  const { testbed } = deployment;
  await deployment.start();
  const primary = await testbed.primary();
  const lone = await testbed.addRouter(await testbed.addHost(), primary);
  while (testbed.standaloneRouters.length < STANDALONE_ROUTERS) {
    await testbed.addRouter(deployment.application.host, primary);
  }

  const results: boolean[] = [];
  for (const name of names) {
    if (results.length > 0) await sleep(FORGET_MS);
    results.push(await measure(deployment, lone, name));
  }
  return results.every(Boolean);
}

if (!hasPrivateNetwork()) await enterPrivateNetwork([Deno.execPath(), "run", "-A", Deno.mainModule, ...Deno.args]);
Deno.exit(await run(Deno.args.length > 0 ? Deno.args : Object.keys(FAULTS)) ? 0 : 1);
