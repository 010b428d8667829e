import { join } from "node:path";
import { startProcess } from "../../kits/nodes/mod.ts";

/** A closed-loop load: each connection sends its next request after the previous response. */
export interface HttpLoadOptions {
  readonly system: LoadSystem;
  /** The target node, as `host:port`. */
  readonly api: string;
  /** The bearer token, or null if none is needed. */
  readonly token: string | null;
  /** Puts or linearizable reads. */
  readonly kind: LoadKind;
  /** The key order. `walk` is sequential, to populate every key. */
  readonly order: "random" | "walk";
  readonly connections: number;
  /** The duration. */
  readonly seconds: number;
  /** Chooses keys and values. */
  readonly seed: number;
}

/** Both take puts at `/v3/kv/put`. pgraft serves reads at `/v1/kv`, and etcd at `/v3/kv/range`. */
export type LoadSystem = "pgraft" | "etcd";

/** The request type. */
export type LoadKind = "put" | "get";

/** The results of a load. */
export interface LoadFigures {
  /** The number of responses. */
  readonly requests: number;
  /** Error responses and broken connections. */
  readonly errors: number;
  /** Responses per second. */
  readonly perSecond: number;
  /** The median latency. */
  readonly p50Ms: number;
  /** The 95th percentile latency. */
  readonly p95Ms: number;
  /** The 99th percentile latency. */
  readonly p99Ms: number;
  /** The longest latency. */
  readonly maxMs: number;
  /** The share of requests that took 35 to 60 ms, which indicates TCP delayed ACKs. */
  readonly cliffShare: number;
}

/** The load generator: wrk or `load_client.ts`. */
export type LoadProgram = "wrk" | "deno";

const FOLDER = import.meta.dirname ?? ".";
const MAX_OUTPUT_BYTES = 16_384;

/**
 * Searches PATH for a program.
 *
 * @param name The program's name.
 * @returns Whether the program was found.
 */
export function isOnPath(name: string): boolean {
  return (Deno.env.get("PATH") ?? "").split(":").some((folder) => {
    try {
      return Deno.statSync(join(folder, name)).isFile;
    } catch {
      return false;
    }
  });
}

/**
 * Runs a load against one node from a separate process.
 *
 * @param program The load generator.
 * @returns The results.
 * @throws {Error} When the generator fails. The message includes its output.
 */
export async function runLoad(program: LoadProgram, options: HttpLoadOptions): Promise<LoadFigures> {
  await using process = startProcess({
    name: program,
    ...(program === "wrk" ? wrkCommand(options) : denoCommand(options)),
    outputBytes: MAX_OUTPUT_BYTES,
  });
  const { success } = await process.ended;
  const figures = parseResult(process.output());
  if (success && figures !== null) return figures;
  throw new Error(`The load on ${options.api} failed:\n${process.output()}`);
}

interface Command {
  readonly command: string;
  readonly args: readonly string[];
}

function wrkCommand(options: HttpLoadOptions): Command {
  const { system, api, token, kind, order, connections, seconds, seed } = options;
  return {
    command: "wrk",
    args: [
      ...["--threads", "1", "--connections", String(connections)],
      ...["--duration", `${seconds}s`, "--timeout", "10s"],
      ...["--script", join(FOLDER, "load.lua"), `http://${api}`],
      ...["--", system, kind, order, String(seed), ...(token === null ? [] : [token])],
    ],
  };
}

function denoCommand(options: HttpLoadOptions): Command {
  return {
    command: Deno.execPath(),
    args: ["run", "--allow-net", join(FOLDER, "load_client.ts"), JSON.stringify(options)],
  };
}

/**
 * Parses the load generator's final RESULT line.
 *
 * @param output The generator's output.
 * @returns The figures, or null when there is no such line.
 */
export function parseResult(output: string): LoadFigures | null {
  const line = /^RESULT (.*)$/m.exec(output)?.[1];
  if (line === undefined) return null;
  const [
    requests = NaN,
    errors = NaN,
    durationUs = NaN,
    p50Us = NaN,
    p95Us = NaN,
    p99Us = NaN,
    maxUs = NaN,
    cliffShare = NaN,
  ] = line.split(" ").map(Number);
  return {
    requests,
    errors,
    perSecond: requests / durationUs * 1_000_000,
    p50Ms: p50Us / 1000,
    p95Ms: p95Us / 1000,
    p99Ms: p99Us / 1000,
    maxMs: maxUs / 1000,
    cliffShare,
  };
}
