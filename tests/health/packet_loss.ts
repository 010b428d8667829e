/**
 * Counts the statuses that say "Healthy" while the primary's host loses half of its packets to and from the other hosts.
 * After the first 20 s there must be none. The gate runs this as `health/packet-loss`.
 *
 * @module
 */
import { assert } from "@std/assert";
import { setTimeout as sleep } from "node:timers/promises";
import { Scope } from "../../base/mod.ts";
import { changeLinks, restoreLinks } from "../incidents/faults.ts";
import { assertNoRowLost, note, SELECT_ROWS } from "../incidents/observer.ts";
import { print } from "../kits/base/print.ts";
import { startLedger } from "../kits/postgres/mod.ts";
import { enterPrivateNetwork, hasPrivateNetwork } from "../stand/system.ts";
import { Deployment } from "./deployment.ts";
import { Monitor } from "./monitor.ts";

const LOSS_PERCENT = 50;
const GRACE_MS = 20_000;
/** The failures of the first seconds are remembered for a minute, so the loss has to last longer than that. */
const DURATION_MS = 100_000;
const WRITE_INTERVAL_MS = 150;

/** Returns whether the bar was met. */
async function run(): Promise<boolean> {
  await using deployment = new Deployment();
  const { testbed } = deployment;
  await deployment.start();
  const primary = await testbed.primary();
  await using scope = new Scope();
  const monitor = scope.use(new Monitor(deployment));
  const hosts = deployment.voters.map((voter) => voter.router);
  const ledger = scope.use(startLedger({ hosts, writers: 1, everyMs: WRITE_INTERVAL_MS }));

  await changeLinks(testbed, primary, { lossPercent: LOSS_PERCENT });
  const judgedFromMs = performance.now() + GRACE_MS;
  note(`${primary.name} loses ${LOSS_PERCENT} % of its packets`);
  await sleep(DURATION_MS);
  await scope.close();
  assert((await testbed.network.dropped()).some((count) => count > 0), "The fault did not take effect");

  const samples = monitor.statuses.filter(({ atMs }) => atMs >= judgedFromMs);
  const healthy = samples.filter(({ isHealthy }) => isHealthy);
  const hasPassed = samples.length > 0 && healthy.length === 0;
  const figure = `${healthy.length} of ${samples.length} statuses said "Healthy" after the first ${GRACE_MS / 1000} s`;
  print(`${hasPassed ? "passed" : "FAILED"}: ${figure} (bar: none)`);
  if (!hasPassed) print(`The logs are in ${await deployment.saveLogs("packet-loss")}`);

  await restoreLinks(testbed);
  await deployment.untilHealthy();
  assertNoRowLost(ledger.rows(), await (await testbed.primary()).sql(SELECT_ROWS));
  return hasPassed;
}

if (!hasPrivateNetwork()) await enterPrivateNetwork([Deno.execPath(), "run", "-A", Deno.mainModule]);
Deno.exit(await run() ? 0 : 1);
