/**
 * `deno task gate fuzz/protocols --debug`: sends hostile bytes to the router, the SQL bridge, the peer port and the API.
 *
 * - `--inputs N` sets the inputs per target (250000), `--minutes N` the total time for all targets
 * - `--target router|bridge|peers|api` fuzzes only one target
 * - `--seed N` replays a run: the inputs have consecutive seeds, starting at N
 *
 * @module
 */
import { parseArgs } from "@std/cli/parse-args";
import { randomBelow, systemRandom } from "../../base/mod.ts";
import { print } from "../kits/base/print.ts";
import { ArgumentsError, parseIntegerOption } from "../sim/raft/mod.ts";
import type { AttackEvent, AttackOptions } from "./attack.ts";
import { BATCH } from "./run.ts";
import { TARGETS } from "./targets.ts";

const PROGRAM = new URL("./attack.ts", import.meta.url).href;
const DEFAULT_INPUTS = 250_000;
/** Effectively unlimited, as a number of inputs or minutes. */
const NO_END = 1e12;
/** Longer than any batch and its checks. A child without output for this long is hung. */
const SILENCE_MS = 120_000;
/** The interval between progress lines. */
const PROGRESS_MS = 30_000;
/** The child's heap limit, which must suffice for any input. */
const HEAP_MB = 512;
/** A longer input is not printed. */
const MAX_PRINTED_CHARS = 2000;

type End = Extract<AttackEvent, { kind: "end" }>;

/** Fuzzes a target in a child process. Returns its final event, or a failure if the child crashes or hangs. */
async function run(options: AttackOptions): Promise<End> {
  const child = new Deno.Command(Deno.execPath(), {
    args: ["run", "-A", `--v8-flags=--max-old-space-size=${HEAP_MB}`, PROGRAM, JSON.stringify(options)],
    stdin: "null",
    stdout: "piped",
    stderr: "inherit",
  }).spawn();
  let { seed } = options;
  let end: End | null = null;
  let isSilent = false;
  const kill = (): void => {
    isSilent = true;
    child.kill("SIGKILL");
  };
  let timer = setTimeout(kill, SILENCE_MS);
  let toldMs = performance.now();
  for await (const news of newsOf(child.stdout)) {
    clearTimeout(timer);
    timer = setTimeout(kill, SILENCE_MS);
    if (news.kind === "end") end = news;
    else seed = news.seed;
    if (performance.now() - toldMs < PROGRESS_MS) continue;
    toldMs = performance.now();
    print(`${options.target}: ${seed - options.seed} inputs so far`);
  }
  clearTimeout(timer);
  const { code, signal } = await child.status;
  if (end) return end;
  const why = isSilent
    ? `Nothing was heard for ${SILENCE_MS} ms: it hangs`
    : `The process ended by itself: ${signal ?? `exit code ${code}`}`;
  const taken = seed - options.seed;
  const inputs = Math.min(options.inputs - taken, BATCH - seed % BATCH);
  return { kind: "end", taken, failure: { way: "one of its ways", seed, inputs, why, input: null } };
}

async function* newsOf(output: ReadableStream<Uint8Array<ArrayBuffer>>): AsyncGenerator<AttackEvent> {
  let rest = "";
  for await (const text of output.pipeThrough(new TextDecoderStream())) {
    const lines = (rest + text).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) yield JSON.parse(line);
  }
}

function report({ target }: AttackOptions, { taken, failure }: End): void {
  if (!failure) return print(`${target}: ${taken} inputs, all went well`);
  const { way, seed, inputs, why, input } = failure;
  print(`${target}: failed after ${taken} inputs, by ${way}: ${why}`);
  if (input !== null && input.length <= MAX_PRINTED_CHARS) {
    print(`the input, made smaller, in base64: ${input}`);
  }
  print(`replay: deno task gate fuzz/protocols --debug --target ${target} --seed ${seed} --inputs ${inputs}`);
}

async function fuzz(args: string[]): Promise<number> {
  const flags = parseArgs(args, {
    string: ["target", "seed", "inputs", "minutes"],
    unknown: (word): never => {
      throw new ArgumentsError(`There is no "${word}", but --target, --seed, --inputs and --minutes`);
    },
  });
  const { target } = flags;
  if (target !== undefined && !TARGETS.has(target)) {
    throw new ArgumentsError(`--target ${target}: there are ${[...TARGETS.keys()].join(", ")}`);
  }
  const targets = target === undefined ? [...TARGETS.keys()] : [target];
  const fresh = randomBelow(systemRandom(), 1_000_000) * BATCH;
  const seed = parseIntegerOption("seed", flags.seed, fresh);
  const minutes = parseIntegerOption("minutes", flags.minutes, NO_END);
  const inputs = parseIntegerOption("inputs", flags.inputs, flags.minutes === undefined ? DEFAULT_INPUTS : NO_END);
  print(`seed ${seed}`);
  let hasFailed = false;
  for (const target of targets) {
    const options = { target, seed, inputs, minutes: minutes / targets.length };
    const end = await run(options);
    report(options, end);
    hasFailed ||= end.failure !== null;
  }
  return hasFailed ? 1 : 0;
}

if (import.meta.main) {
  try {
    Deno.exitCode = await fuzz(Deno.args);
  } catch (error) {
    if (!(error instanceof ArgumentsError)) throw error;
    await Deno.stderr.write(new TextEncoder().encode(`${error.message}\n`));
    Deno.exitCode = 2;
  }
}
