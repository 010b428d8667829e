import { assert } from "@std/assert";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { present } from "../../../base/mod.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { makeTestTarget, onPrimary, untilBackups } from "../../kits/postgres/backup_kit.ts";
import { type PgCluster, startPgCluster } from "../../kits/postgres/mod.ts";
import { formatFigure, median, quantile } from "../measure/figures.ts";
import {
  initializePgbench,
  judgeThroughput,
  type PgbenchLoad,
  startAgents,
  startPgbench,
  STEADY_PARAMETERS,
  stopAgents,
} from "../measure/pgbench.ts";
import { printToTerminal } from "../measure/terminal.ts";

/** Options for {@linkcode measureArchiving}. */
export interface ArchivingBenchOptions {
  readonly parts: readonly string[];
  readonly scale: number;
  readonly rounds: number;
  readonly seconds: number;
}

/** The default `upload_interval`, and a second for the upload. */
const LAG_BAR_MS = 11_000;
/** No divisor of a second, so that the samples fall on all phases of the archiver's round. */
const SAMPLE_MS = 47;
/** A newly started agent is slower. */
const WARM_SECONDS = 3;

/** Restarts all agents with or without a target. PostgreSQL goes on. */
async function setTarget(cluster: PgCluster, target: string | null): Promise<void> {
  const path = join(cluster.root, "pgraft.conf");
  const [rest] = (await Deno.readTextFile(path)).split("[backup]");
  const section = target === null ? "" : `[backup]\ntarget = ${target}\ninterval = 0\ntest_interval = 0\n`;
  await Deno.writeTextFile(path, `${rest}${section}`);
  await stopAgents(cluster);
  await startAgents(cluster);
  const nowMs = Date.now();
  await untilBackups(
    cluster,
    "the archive has ended or caught up",
    ({ archive, jobs }) =>
      target === null
        ? archive === null
        : (archive?.archived_at_ms ?? 0) > nowMs && jobs.every(({ state }) => state === "done" || state === "failed"),
  );
}

async function sampleLag(cluster: PgCluster, seconds: number): Promise<number[]> {
  const { client } = (await cluster.opened()).primary.agent;
  const lagsMs: number[] = [];
  for (const endMs = Date.now() + seconds * 1000; Date.now() < endMs;) {
    const answer = await client.request("GET", "/v1/backups");
    assert(answer.kind === "ok", JSON.stringify(answer));
    const { archive } = answer.value as BackupsJson;
    lagsMs.push(Date.now() - present(archive?.archived_at_ms, "the archive's time"));
    await delay(SAMPLE_MS);
  }
  return lagsMs;
}

async function measureLag(cluster: PgCluster, load: PgbenchLoad, seconds: number): Promise<void> {
  const [tps, lagsMs] = await Promise.all([load.count(seconds), sampleLag(cluster, seconds)]);
  const p99 = quantile(lagsMs, 0.99);
  await printToTerminal(
    `lag of the archive  p50 ${quantile(lagsMs, 0.5)} ms, p99 ${p99} ms ` +
      `(${lagsMs.length} samples at ${formatFigure(tps)} tps; bar ${LAG_BAR_MS} ms): ${
        p99 < LAG_BAR_MS ? "reached" : "missed"
      }\n`,
  );
}

/** Each run with a target is between two without, which cancels out slow drift. */
async function measureCost(count: (hasTarget: boolean) => Promise<number>, rounds: number): Promise<void> {
  const without = [await count(false)];
  const archiving: number[] = [];
  for (let round = 0; round < rounds; round++) {
    archiving.push(await count(true));
    without.push(await count(false));
  }
  const ratios = archiving.map((tps, at) => tps / median(without.slice(at, at + 2)));
  await printToTerminal(
    `without a target    ${formatFigure(median(without))} tps\n` +
      `with a target       ${formatFigure(median(archiving))} tps, ${judgeThroughput(ratios)}\n`,
  );
}

/** Measures the archive's lag and its cost on three members, while one pgbench runs throughout. */
export async function measureArchiving(
  { parts, scale, rounds, seconds }: ArchivingBenchOptions,
  interrupted: Promise<never>,
): Promise<void> {
  await using target = await makeTestTarget();
  await using cluster = await startPgCluster({ isHandWritten: true, parameters: STEADY_PARAMETERS });
  const race = <T>(work: Promise<T>): Promise<T> => Promise.race([interrupted, work]);
  const { primary } = await cluster.settled();
  await race(initializePgbench(primary.port, `${scale}`));
  await onPrimary(cluster, "checkpoint");
  await using load = startPgbench(primary.port);
  await printToTerminal(`pgbench, TPC-B, scale ${scale}, three members, ${rounds} rounds, ${seconds} s each\n`);
  const prepare = async (hasTarget: boolean): Promise<void> => {
    await race(setTarget(cluster, hasTarget ? target.path : null));
    await race(load.count(WARM_SECONDS));
  };
  if (parts.includes("lag")) {
    await prepare(true);
    await race(measureLag(cluster, load, rounds * seconds));
  }
  if (!parts.includes("cost")) return;
  await measureCost(async (hasTarget) => {
    await prepare(hasTarget);
    return await race(load.count(seconds));
  }, rounds);
}
