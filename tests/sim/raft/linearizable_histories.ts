/**
 * Builds client histories for the tests of the linearizability checker.
 *
 * @module
 */
import type { HistoryOperation } from "./history.ts";
import { checkLinearizable } from "./linearizable.ts";
import {
  createKvModel,
  createLogModel,
  type KvInput,
  type KvOutput,
  type LogModelInput,
  type LogModelOutput,
} from "./linearizable_models.ts";

export type KvOperation = HistoryOperation<KvInput, KvOutput>;
export type LogOperation = HistoryOperation<LogModelInput, LogModelOutput>;

export const DONE: KvOutput = { type: "done" };
export const GET: KvInput = { type: "get", key: "k" };
export const DELETE: KvInput = { type: "delete", key: "k" };

export function put(value: string): KvInput {
  return { type: "put", key: "k", value };
}

export function cas(expected: string | null, value: string): KvInput {
  return { type: "compare_and_set", key: "k", expected, value };
}

export function returned(value: string | null): KvOutput {
  return { type: "value", value };
}

export function changed(changed: boolean): KvOutput {
  return { type: "changed", changed };
}

export function append(value: string): LogModelInput {
  return { type: "append", value };
}

export function read(position: number): LogModelInput {
  return { type: "read", position };
}

export function appendedAt(position: number): LogModelOutput {
  return { type: "appended", position };
}

export function entry(value: string | null): LogModelOutput {
  return { type: "entry", value };
}

/** The time of return of an operation whose outcome is unknown. */
export const NEVER = null;

/** An operation from `calledAt` to `returnedAt`. Its client is named after the time of the call. */
export function op<I, O>(calledAt: number, returnedAt: number | null, input: I, output?: O): HistoryOperation<I, O> {
  if (returnedAt === null || output === undefined) {
    return { type: "unknown", client: calledAt, input, calledAt };
  }
  return { type: "completed", client: calledAt, input, output, calledAt, returnedAt };
}

type Verdict<I, O> = ReturnType<typeof checkLinearizable<unknown, I, O>>;

/** Checks a history of a key-value store. */
export function checkKv(history: readonly KvOperation[]): Verdict<KvInput, KvOutput> {
  return checkLinearizable(createKvModel(history), history);
}

/** Checks a history of a log. */
export function checkLog(history: readonly LogOperation[]): Verdict<LogModelInput, LogModelOutput> {
  return checkLinearizable(createLogModel(history), history);
}
