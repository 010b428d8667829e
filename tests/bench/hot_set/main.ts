/**
 * Measures what it costs to list a large hot set, and to visit it on a server that already holds it. The table is a
 * sparse file of empty pages, so that a large buffer pool can be filled without a large disk.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import process from "node:process";
import { present, systemClock, systemRandom } from "../../../base/mod.ts";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import type { Instance } from "../../../pg/instance/mod.ts";
import { loadHotSet, sampleHotSet } from "../../../server/warming/loader.ts";
import { scanHotSet, scanMemoryBytes } from "../../../server/warming/scan.ts";
import { print, printText } from "../../kits/base/print.ts";
import { withInstances } from "../../kits/pg/instance/instance_kit.ts";
import { pidsInDirectory, readOrEmpty } from "../../kits/postgres/processes.ts";
import { formatFigure, tableHead, tableRow } from "../measure/figures.ts";

const USAGE = `Usage: deno task bench hot-set [--gigabytes N]

  --gigabytes N   the size of the hot set, which must fit into memory (2)
`;

const BLOCKS_PER_GB = 131_072;
/** Every block is hot, or one in four. */
const STRIDES = [1, 4];
const LIMIT = { timeoutMs: 600_000 };
const SAMPLE_MS = 50;
const { signal } = new AbortController();
const COLUMNS = ["one block in", "scan s", "backend MB", "list MB", "parts", "pass s", "node CPU s", "sample s"].map((
  title,
) => (
  { title, width: title.length + 2 }
));

/** Creates a table of this many gigabytes, and uses one block in `stride` twice. */
async function fillBuffers(instance: Instance, gigabytes: number, stride: number): Promise<void> {
  await instance.query("create extension pg_prewarm schema pg_catalog");
  await instance.query("create table public.t () with (autovacuum_enabled = off)");
  const [row] = await instance.query<{ path: string }>("select pg_relation_filepath('public.t') as path");
  for (let segment = 0; segment < gigabytes; segment++) {
    const path = instance.data.file(present(row, "a row").path) + (segment === 0 ? "" : `.${segment}`);
    using file = await Deno.open(path, { write: true, create: true });
    await file.truncate(2 ** 30);
  }
  const last = gigabytes * BLOCKS_PER_GB - 1;
  const sql = stride === 1
    ? "select pg_prewarm('public.t') from generate_series(1, 2)"
    : `select sum(pg_prewarm('public.t', 'buffer', 'main', block, block) + pg_prewarm('public.t', 'buffer', 'main', block, block))
       from generate_series(0, ${last}, ${stride}) as block`;
  await instance.query(sql, [], LIMIT);
}

function largestPrivateBytes(dataDir: string): number {
  const sizes = pidsInDirectory(dataDir).map((pid) => /^RssAnon:\s*(\d+)/m.exec(readOrEmpty(`/proc/${pid}/status`)));
  return 1024 * Math.max(...sizes.map((match) => Number(match?.[1] ?? 0)));
}

async function measure(instance: Instance): Promise<number[]> {
  const [database] = await instance.query<{ oid: number }>("select oid from pg_database where datname = 'postgres'");
  const options = { databases: [present(database, "a row").oid], availableBytes: Infinity, signal };
  let backendBytes = 0;
  const sampler = setInterval(
    () => backendBytes = Math.max(backendBytes, largestPrivateBytes(instance.data.path)),
    SAMPLE_MS,
  );
  const startMs = performance.now();
  const hotSet = await scanHotSet(instance, options).finally(() => clearInterval(sampler));
  const scannedMs = performance.now();

  const before = process.cpuUsage();
  const pace = { clock: systemClock(), random: systemRandom(), signal, maxRate: () => 0, isReplayBehind: () => false };
  await loadHotSet(instance, hotSet, pace);
  const { user, system } = process.cpuUsage(before);
  const listBytes = hotSet.parts.reduce((sum, part) => sum + part.length, 0);
  const passedMs = performance.now();
  await sampleHotSet(instance, hotSet, pace);
  return [
    (scannedMs - startMs) / 1000,
    backendBytes / 1e6,
    listBytes / 1e6,
    hotSet.parts.length,
    (passedMs - scannedMs) / 1000,
    (user + system) / 1e6,
    (performance.now() - passedMs) / 1000,
  ];
}

async function main(): Promise<void> {
  const given = parseArgs(Deno.args, { boolean: ["help"], string: ["gigabytes"], alias: { help: "h" } });
  if (given.help) return printText(USAGE);
  const gigabytes = Number(given.gigabytes ?? 2);
  const account = nodeAccount();
  if (account) {
    process.setgid?.(account.gid);
    process.setuid?.(account.uid);
  }

  // The hot set must fit into the share of the buffers that a pass visits.
  const buffers = Math.ceil(1.125 * gigabytes * BLOCKS_PER_GB);
  print(`${gigabytes} GB are hot. The scan is allowed ${formatFigure(scanMemoryBytes(buffers) / 1e6)} MB.`);
  printText(tableHead(COLUMNS));
  for (const stride of STRIDES) {
    await withInstances(async (kit) => {
      const { instance } = await kit.primary("a", { parameters: new Map([["shared_buffers", String(buffers)]]) });
      await fillBuffers(instance, gigabytes * stride, stride);
      printText(
        tableRow(COLUMNS, [String(stride), ...(await measure(instance)).map((figure) => formatFigure(figure, 2))]),
      );
    });
  }
}

await main();
