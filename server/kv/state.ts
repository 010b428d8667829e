import { decodeJson, encodeJson } from "../../base/mod.ts";
import { newestConfig } from "../../pg/cluster/mod.ts";
import { CLUSTER } from "../ha/state.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { type Codec, joinSections, type NodeMachine, type StatePart } from "../platform/state/machine.ts";
import { decodeLogResult, encodeLogOperation, LogMachine } from "./log_machine.ts";
import { createKvMachine, type KvMachine } from "./machine.ts";

/** The `kv_quota` of a cluster that has no configuration yet. */
const DEFAULT_QUOTA_BYTES = 64 << 20;
const MAX_LOG_ENTRIES = 100_000;
const [TERMS_SECTION, ENTRIES_SECTION] = [0, 1];

/** The machines take and give bytes, and their callers encode them. */
const BYTES: Codec<Uint8Array> = { encode: (bytes) => bytes, decode: (bytes) => bytes };

function quotaOf(machine: NodeMachine): number {
  return newestConfig(machine.get(CLUSTER))?.cluster.kvQuotaBytes ?? DEFAULT_QUOTA_BYTES;
}

/** The key-value store. */
export const KV: StatePart<KvMachine, Uint8Array, Uint8Array> = {
  id: 1,
  name: "kv",
  commands: BYTES,
  results: BYTES,
  create: (machine) => createKvMachine({ maxSizeBytes: () => quotaOf(machine) }),
  apply: (state, data, { index }) => ({ state, result: state.applyOperation({ kind: "custom", data }, index) }),
  snapshot: (kv, index) => kv.createSnapshot(index),
  restore: (kv, index) => {
    const restore = kv.restoreFromSnapshot(index);
    return {
      piece: (bytes) => restore.piece(bytes),
      done: () => {
        restore.done();
        return kv;
      },
    };
  },
};

/** The replicated log, and the terms in which its entries were committed. */
export const REPLICATED_LOG: StatePart<
  { readonly log: LogMachine; readonly terms: TermSpan[] },
  Uint8Array,
  Uint8Array
> = {
  id: 2,
  name: "log",
  commands: BYTES,
  results: BYTES,
  create: (machine) => ({ log: new LogMachine(MAX_LOG_ENTRIES, () => quotaOf(machine)), terms: [] }),
  apply: (state, data, { index, term }) => {
    const { log, terms } = state;
    const before = log.lastPosition();
    const result = log.applyOperation({ kind: "wal_entry", data }, index);
    if (log.lastPosition() > before) noteTerm(terms, log.lastPosition(), term, log.firstPosition());
    return { state, result };
  },
  snapshot: ({ log, terms }, index) =>
    joinSections([[TERMS_SECTION, [encodeJson(terms)]], [ENTRIES_SECTION, log.createSnapshot(index)]]),
  restore: ({ log }, index) => {
    const restore = log.restoreFromSnapshot(index);
    let terms: TermSpan[] = [];
    return {
      piece: (bytes) => {
        if (bytes[0] === TERMS_SECTION) terms = decodeJson(bytes.subarray(1));
        else restore.piece(bytes.subarray(1));
      },
      done: () => {
        restore.done();
        return { log, terms };
      },
    };
  },
};

/** Appends an entry to the log, and counts it. */
export async function appendToLog(
  { activity }: LocalNode,
  data: Uint8Array,
  propose: (operation: Uint8Array) => Promise<Uint8Array>,
): Promise<ReturnType<typeof decodeLogResult>> {
  activity.appending();
  const result = await propose(encodeLogOperation({ type: "append", data }));
  activity.committed();
  return decodeLogResult(result);
}

export function keyUsageOf({ machine }: LocalNode): { bytes: number; quotaBytes: number } {
  return { bytes: machine.get(KV).sizeBytes(), quotaBytes: quotaOf(machine) };
}

export function defineKvMetrics({ metrics, machine }: LocalNode): void {
  metrics.collectors.read(() => machine, [{
    name: "pgraft_kv_bytes",
    help: "The size of all keys and values",
    type: "gauge",
    read: () => machine.get(KV).sizeBytes(),
  }, {
    name: "pgraft_kv_quota_bytes",
    help: "The size beyond which writes of keys are refused",
    type: "gauge",
    read: quotaOf,
  }]);
}

/** The first log position that was committed in a term. Spans are kept in order. */
export interface TermSpan {
  readonly from: number;
  readonly term: number;
}

/**
 * Notes the term of an entry that was appended.
 *
 * @param spans The known spans; updated in place.
 * @param first The oldest retained entry. Earlier spans are dropped.
 *
 * @example Usage
 * ```ts
 * import { noteTerm, termAtPosition, type TermSpan } from "./state.ts";
 *
 * const spans: TermSpan[] = [];
 * noteTerm(spans, 1, 4, 1);
 * noteTerm(spans, 2, 4, 1);
 * noteTerm(spans, 3, 7, 1);
 * if (spans.length !== 2 || termAtPosition(spans, 2) !== 4) throw new Error("Entries 1 and 2 are of term 4");
 * ```
 */
export function noteTerm(spans: TermSpan[], position: number, term: number, first: number): void {
  if (spans.at(-1)?.term !== term) spans.push({ from: position, term });
  while ((spans[1]?.from ?? Infinity) <= first) spans.shift();
}

/** Returns the term in which an entry was committed; 0 for an entry from before terms were kept. */
export function termAtPosition(spans: readonly TermSpan[], position: number): number {
  return spans.findLast(({ from }) => from <= position)?.term ?? 0;
}
