import { type Random, randomBelow } from "../../../../base/mod.ts";
import type { KvOperation, KvRange, KvRecord, KvResult } from "../../../../server/kv/operation.ts";

/** A minimal reference model of the key-value store. */
export interface ReferenceKv {
  readonly records: Map<string, KvRecord>;
  revision: number;
}

/** Whether a key belongs to a range. */
export function inRange(key: string, { key: start, rangeEnd }: KvRange): boolean {
  if (rangeEnd === "") return key === start;
  return key >= start && (rangeEnd === "\0" || key < rangeEnd);
}

/** All records, in order of key. */
export function sortedRecords(model: ReferenceKv): KvRecord[] {
  return [...model.records.values()].sort((a, b) => a.key < b.key ? -1 : 1);
}

function modelSet(model: ReferenceKv, key: string, value: string): void {
  model.revision += 1;
  const before = model.records.get(key);
  model.records.set(key, {
    key,
    value,
    createRevision: before?.createRevision ?? model.revision,
    modRevision: model.revision,
    version: (before?.version ?? 0) + 1,
    createdAtMs: 0,
    updatedAtMs: 0,
  });
}

function modelDelete(model: ReferenceKv, keys: readonly string[]): KvResult {
  const deleted = keys.filter((key) => model.records.has(key));
  for (const key of deleted) model.records.delete(key);
  if (deleted.length > 0) model.revision += 1;
  return { type: "delete", revision: model.revision, deleted: deleted.length };
}

/** The operations that the model supports. */
export type ModelOperation = Extract<KvOperation, { type: "put" | "delete" | "delete_all" | "compare_and_set" }>;

/** Applies an operation to the model and returns the expected result. */
export function modelApply(model: ReferenceKv, operation: ModelOperation): KvResult {
  if (operation.type === "delete") return modelDelete(model, [operation.key]);
  if (operation.type === "delete_all") return modelDelete(model, [...model.records.keys()]);
  const before = model.records.get(operation.key) ?? null;
  if (operation.type === "put") {
    modelSet(model, operation.key, operation.value);
    const previous = operation.returnPrevious ? before : null;
    return { type: "put", revision: model.revision, previous };
  }
  const { expected } = operation;
  const succeeded = expected.type === "value"
    ? before?.value === expected.value
    : (before?.modRevision ?? 0) === expected.modRevision;
  if (succeeded && operation.value !== null) {
    modelSet(model, operation.key, operation.value);
  } else if (succeeded) {
    modelDelete(model, [operation.key]);
  }
  return { type: "compare_and_set", revision: model.revision, succeeded, current: succeeded ? null : before };
}

/** Picks one of `keys` distinct keys. */
export function randomKey(random: Random, keys: number): string {
  return `k${randomBelow(random, keys)}\xff`;
}

/** Generates a random operation. Most conditions use values from the model's current state. */
export function randomOperation(random: Random, keys: number, model: ReferenceKv): ModelOperation {
  const key = randomKey(random, keys);
  const value = `v${randomBelow(random, 3)}`;
  const returnPrevious = randomBelow(random, 2) === 0;
  const dice = randomBelow(random, 100);
  if (dice < 50) return { type: "put", key, value, returnPrevious };
  // Rarely, so that the store has time to grow.
  if (dice === 50 && randomBelow(random, 10) === 0) return { type: "delete_all" };
  if (dice < 75) return { type: "delete", key };
  const set = randomBelow(random, 4) === 0 ? null : value;
  if (dice < 85) {
    const expected = { type: "value", value: `v${dice % 3}` } as const;
    return { type: "compare_and_set", key, expected, value: set };
  }
  const known = model.records.get(key)?.modRevision ?? 0;
  const modRevision = dice < 95 ? known : dice % 2;
  const expected = { type: "mod_revision", modRevision } as const;
  return { type: "compare_and_set", key, expected, value: set };
}
