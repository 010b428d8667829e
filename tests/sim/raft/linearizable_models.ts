import type { HistoryOperation, SequentialModel } from "./history.ts";

/** A single-key request to a key-value store. */
export type KvInput =
  | { readonly type: "get"; readonly key: string }
  | { readonly type: "put"; readonly key: string; readonly value: string }
  | { readonly type: "delete"; readonly key: string }
  | {
    readonly type: "compare_and_set";
    readonly key: string;
    /** The value that the key must have; null: it must not exist. */
    readonly expected: string | null;
    /** The new value; null deletes. */
    readonly value: string | null;
  };

/** A response of a key-value store. */
export type KvOutput =
  /** For a get: the value, or null if the key is missing. */
  | { readonly type: "value"; readonly value: string | null }
  /** For a put, or a delete that does not report whether the key existed. */
  | { readonly type: "done" }
  /** For a compare-and-set or a delete: whether it changed the key. */
  | { readonly type: "changed"; readonly changed: boolean };

/** The value of one key as JSON, "null" when there is none, or {@linkcode UNSEEN}. */
export type KvModelState = string;

/** Represents all values that the history never reads or compares. */
const UNSEEN: KvModelState = "a value that nobody saw";

/**
 * Makes the model of a key-value store. Each key is a partition of its own, so operations on several
 * keys at once do not belong in its histories.
 *
 * Values that are never read or compared are indistinguishable, so they share one state.
 *
 * @param history The history that will be checked.
 */
export function createKvModel(
  history: readonly HistoryOperation<KvInput, KvOutput>[],
): SequentialModel<KvModelState, KvInput, KvOutput> {
  const seen = seenValues(history);
  const stateOf = (key: string, value: string | null): KvModelState =>
    value === null || seen.has(JSON.stringify([key, value])) ? text(value) : UNSEEN;
  return {
    init: text(null),
    step: (state, input, output) => {
      const right = output === undefined || isRight(state, input, output);
      return right ? { state: nextState(state, input, stateOf) } : null;
    },
    equal: (a, b) => a === b,
    hash: (state) => state,
    partition: (input) => input.key,
    describe: describeKv,
    describeState: (state) => state,
    isReadOnly: (input, output) => input.type === "get" || (output.type === "changed" && !output.changed),
    requires: requiredByKv,
    produces: (input) => {
      if (input.type === "get") return null;
      return stateOf(input.key, input.type === "delete" ? null : input.value);
    },
    effect: (input) => {
      if (input.type !== "put") return JSON.stringify(input);
      return `put ${stateOf(input.key, input.value)}`;
    },
  };
}

function seenValues(history: readonly HistoryOperation<KvInput, KvOutput>[]): ReadonlySet<string> {
  const seen = new Set<string>();
  for (const operation of history) {
    const { input } = operation;
    if (input.type === "compare_and_set") {
      seen.add(JSON.stringify([input.key, input.expected]));
    }
    if (operation.type === "completed" && operation.output.type === "value") {
      seen.add(JSON.stringify([input.key, operation.output.value]));
    }
  }
  return seen;
}

function nextState(
  state: KvModelState,
  input: KvInput,
  stateOf: (key: string, value: string | null) => KvModelState,
): KvModelState {
  switch (input.type) {
    case "get":
      return state;
    case "put":
      return stateOf(input.key, input.value);
    case "delete":
      return text(null);
    case "compare_and_set":
      return state === text(input.expected) ? stateOf(input.key, input.value) : state;
  }
}

function isRight(state: KvModelState, input: KvInput, output: KvOutput): boolean {
  switch (input.type) {
    case "get":
      return output.type === "value" && text(output.value) === state;
    case "put":
      return output.type === "done";
    case "delete":
      return output.type === "done" || (output.type === "changed" && output.changed === (state !== text(null)));
    case "compare_and_set":
      return output.type === "changed" && output.changed === (state === text(input.expected));
  }
}

function requiredByKv(input: KvInput, output: KvOutput): string | null {
  if (output.type === "value") return text(output.value);
  if (output.type === "done") return null;
  if (input.type === "delete") return output.changed ? null : text(null);
  if (input.type !== "compare_and_set") return null;
  return output.changed ? text(input.expected) : null;
}

function describeKv(input: KvInput, output: KvOutput | undefined): string {
  const answer = output === undefined
    ? "?"
    : output.type === "done"
    ? "done"
    : text(output.type === "value" ? output.value : output.changed);
  switch (input.type) {
    case "get":
      return `get(${input.key}) -> ${answer}`;
    case "put":
      return `put(${input.key}, ${text(input.value)}) -> ${answer}`;
    case "delete":
      return `delete(${input.key}) -> ${answer}`;
    case "compare_and_set":
      return `compare_and_set(${input.key}, ${text(input.expected)} to ${text(input.value)}) -> ${answer}`;
  }
}

/** A request to a log. */
export type LogModelInput = { readonly type: "append"; readonly value: string } | {
  readonly type: "read";
  readonly position: number;
};

/** A response of a log. */
export type LogModelOutput =
  | { readonly type: "appended"; readonly position: number }
  /** For a read: the entry, or null beyond the end of the log. */
  | { readonly type: "entry"; readonly value: string | null };

/**
 * Makes the model of a log whose positions begin at 1 and have no gaps, and which loses no entry
 * (histories of a log with a bound must stay below it).
 *
 * An entry never changes once it has a position. So an observed entry is valid for the whole history, and unobserved
 * entries do not matter. The model's state is therefore only the length of the log.
 *
 * @param history The history that will be checked.
 */
export function createLogModel(
  history: readonly HistoryOperation<LogModelInput, LogModelOutput>[],
): SequentialModel<number, LogModelInput, LogModelOutput> {
  const { valueAt, positionOf, isUnique } = observe(history);
  return {
    init: 0,
    step: (length, input, output) => {
      if (input.type === "read") {
        return isRead(valueAt, length, input.position, output) ? { state: length } : null;
      }
      const position = length + 1;
      const right = output === undefined || (output.type === "appended" && output.position === position);
      const fits = (valueAt.get(position) ?? input.value) === input.value &&
        (positionOf.get(input.value) ?? position) === position;
      return right && fits ? { state: position } : null;
    },
    equal: (a, b) => a === b,
    hash: (length) => length,
    partition: () => "",
    describe: describeLog,
    describeState: (length) => `a log of ${length} entries`,
    isReadOnly: (input) => input.type === "read",
    requires: (_, output) => output.type === "appended" ? output.position - 1 : null,
    produces: () => null,
    effect: (input) => {
      if (input.type === "read") return "read";
      const isSeen = positionOf.has(input.value) || !isUnique;
      return isSeen ? `append ${input.value}` : "append what nobody saw";
    },
  };
}

function isRead(
  valueAt: ReadonlyMap<number, string>,
  length: number,
  position: number,
  output: LogModelOutput | undefined,
): boolean {
  if (output === undefined) return true;
  const value = position <= length ? valueAt.get(position) ?? null : null;
  return output.type === "entry" && output.value === value;
}

/** The log entries that clients observed in a history. */
interface ObservedEntries {
  /** The observed value at each position. */
  readonly valueAt: ReadonlyMap<number, string>;
  /** The inverse of `valueAt`; empty if any value was appended twice. */
  readonly positionOf: ReadonlyMap<string, number>;
  /** Whether every value was appended once at most. */
  readonly isUnique: boolean;
}

function observe(history: readonly HistoryOperation<LogModelInput, LogModelOutput>[]): ObservedEntries {
  const valueAt = new Map<number, string>();
  const positionOf = new Map<string, number>();
  const appended = new Set<string>();
  let isUnique = true;
  for (const operation of history) {
    const { input } = operation;
    if (input.type === "append") {
      isUnique &&= !appended.has(input.value);
      appended.add(input.value);
    }
    if (operation.type === "unknown") continue;
    const seen = seenBy(input, operation.output);
    if (seen === null) continue;
    if (!valueAt.has(seen.position)) valueAt.set(seen.position, seen.value);
    if (!positionOf.has(seen.value)) positionOf.set(seen.value, seen.position);
  }
  return { valueAt, positionOf: isUnique ? positionOf : new Map(), isUnique };
}

function seenBy(
  input: LogModelInput,
  output: LogModelOutput,
): { readonly position: number; readonly value: string } | null {
  if (input.type === "append" && output.type === "appended") {
    return { position: output.position, value: input.value };
  }
  if (input.type !== "read" || output.type !== "entry") return null;
  const { value } = output;
  return value === null ? null : { position: input.position, value };
}

function describeLog(input: LogModelInput, output: LogModelOutput | undefined): string {
  const answer = output === undefined ? "?" : text(output.type === "appended" ? output.position : output.value);
  return input.type === "append" ? `append(${text(input.value)}) -> ${answer}` : `read(${input.position}) -> ${answer}`;
}

function text(value: string | number | boolean | null): string {
  return JSON.stringify(value);
}
