/**
 * Replays one incident of the catalog and judges it. The gate runs this as the job `incidents/ID`.
 *
 * @module
 */
import { present } from "../../base/mod.ts";
import { print } from "../kits/base/print.ts";
import { enterPrivateNetwork, hasPrivateNetwork } from "../stand/system.ts";
import { ALL_INCIDENTS } from "./catalog/mod.ts";
import type { Incident } from "./incident.ts";
import { note, Observer } from "./observer.ts";
import { describeFinding, FaultNotInjectedError, type Replay, type Replays, Scene } from "./replay.ts";
import { appendResult, type Outcome } from "./results.ts";
import { Testbed } from "./testbed/testbed.ts";
import { findExcessImpact, longestDowntimeMs } from "./verdict.ts";

const LOG_LINES = 150;
const LOG_LINE_LENGTH = 600;

/** The replays of the area `disks` are in `replays/disks.ts`. */
async function loadReplay(id: string): Promise<Replay> {
  const [area] = id.split("/");
  const { REPLAYS }: { REPLAYS: Replays } = await import(new URL(`./replays/${area}.ts`, import.meta.url).href);
  return present(REPLAYS[id], `a replay of ${id}`);
}

/** Throws unless the incident is survived or handled. */
async function judge({ allowed, maxDowntimeMs }: Incident, scene: Scene): Promise<Outcome> {
  const { testbed, observer } = scene;
  if (!scene.isFaultVerified) throw new FaultNotInjectedError("The replay does not call verifyFault()");
  await scene.expectWrites();
  await testbed.untilHealthy();
  await observer.verifyData();

  const impact = await observer.measureImpact();
  const violations = [...observer.falseClaims(), ...findExcessImpact(impact, allowed)];
  const downtimeMs = Math.round(longestDowntimeMs(observer.ackTimesMs));
  if (downtimeMs > maxDowntimeMs) violations.push(`Downtime: ${downtimeMs} ms, expected at most ${maxDowntimeMs} ms`);
  if (violations.length > 0) throw new Error(violations.join("\n"));
  return { verdict: scene.wasOperatorNeeded ? "handled" : "survived", impact, downtimeMs };
}

async function printDiagnostics({ hosts }: Testbed): Promise<void> {
  const tail = (log: string): string =>
    log.split("\n").slice(-LOG_LINES).map((line) => line.slice(0, LOG_LINE_LENGTH)).join("\n");
  for (const host of hosts) {
    for (const finding of (await host.status())?.findings ?? []) {
      print(`${host.name} reports ${describeFinding(finding)}`);
    }
  }
  for (const host of hosts) {
    print(`--- pgraft on ${host.name}\n${tail(host.log())}\n--- PostgreSQL on ${host.name}\n${tail(host.serverLog())}`);
  }
}

async function runIncident(incident: Incident): Promise<Outcome> {
  const replay = await loadReplay(incident.id);
  await using stack = new AsyncDisposableStack();
  const testbed = stack.use(new Testbed(replay));
  let scene: Scene | null = null;
  try {
    await testbed.start();
    await replay.setUp?.(testbed);
    const primary = await testbed.untilHealthy();
    const observer = stack.use(new Observer(testbed, primary));
    await observer.start();

    note(incident.summary);
    scene = new Scene(testbed, observer, primary);
    await replay.run(scene);
    return await judge(incident, scene);
  } catch (error) {
    note(Deno.inspect(error));
    const wasInjected = scene?.isFaultVerified && !(error instanceof FaultNotInjectedError);
    return { verdict: wasInjected ? "failed" : "error" };
  } finally {
    await printDiagnostics(testbed);
  }
}

if (!hasPrivateNetwork()) await enterPrivateNetwork([Deno.execPath(), "run", "-A", Deno.mainModule, ...Deno.args]);

const incident = present(ALL_INCIDENTS.find(({ id }) => id === Deno.args[0]), "the ID of an incident");
const started = new Date().toISOString();
const outcome = await runIncident(incident);
await appendResult({ id: incident.id, started, ...outcome });
note(JSON.stringify(outcome));
Deno.exit(outcome.verdict === "survived" || outcome.verdict === "handled" ? 0 : 1);
