import {
  backoffMs,
  type Clock,
  messageOf,
  type Timer,
} from "../../base/mod.ts";
import type { DedicatedConnection, Instance } from "../../pg/instance/mod.ts";
import { logger } from "../observe/mod.ts";
import {
  nextSqlOperation,
  type SqlOutcome,
  type SqlQueue,
} from "../state/mod.ts";
import { runOperation } from "./run_operation.ts";
import { redactSqlLiterals } from "./sql_statements.ts";

/** The retry delay after an attempt with an unknown outcome. It doubles with each attempt. */
const RETRY = { firstMs: 100, maxMs: 2000 };

const LOG = logger("execute");

/** Options of {@linkcode startSqlExecutor}. */
export interface SqlExecutorOptions {
  readonly instance: Instance;
  readonly clock: Clock;
  /** The operations as this node knows them. */
  queue(): SqlQueue;
  /** The epoch in which this node is the open primary; 0 while it is not. */
  primaryEpoch(): number;
  /** Resolves once everything committed before is applied here. */
  confirm(): Promise<void>;
  /** Commits an operation's outcome to the Raft log. */
  finish(
    index: number,
    outcome: SqlOutcome,
    /** The redacted statements to retain. */
    sql: string,
  ): Promise<void>;
}

/** Runs replicated SQL while this node is the primary, one operation after the other. */
export interface SqlExecutor {
  /** Called when the queue or the primary may have changed. */
  groupChanged(): void;
  stop(): Promise<void>;
}

interface ExecutorState {
  readonly options: SqlExecutorOptions;
  /** Open connections. */
  readonly open: Set<DedicatedConnection>;
  /** The current operation, and the errors that interrupted its attempts. */
  current: { readonly index: number; readonly breaks: unknown[] };
  isStopped: boolean;
  isWorking: boolean;
  failures: number;
  timer: Timer | null;
  work: Promise<void>;
}

/** Starts to run replicated SQL. */
export function startSqlExecutor(options: SqlExecutorOptions): SqlExecutor {
  const state: ExecutorState = {
    options,
    open: new Set(),
    current: { index: 0, breaks: [] },
    isStopped: false,
    isWorking: false,
    failures: 0,
    timer: null,
    work: Promise.resolve(),
  };
  return {
    groupChanged: () => wake(state),
    async stop(): Promise<void> {
      state.isStopped = true;
      state.timer?.cancel();
      await Promise.all([...state.open].map((one) => one.end()));
      await state.work;
    },
  };
}

function hasWork({ options, isStopped }: ExecutorState): boolean {
  return !isStopped && options.primaryEpoch() !== 0 &&
    nextSqlOperation(options.queue()) !== null;
}

function wake(state: ExecutorState): void {
  if (state.isWorking || state.timer || !hasWork(state)) return;
  state.isWorking = true;
  state.work = drain(state).finally(() => {
    state.isWorking = false;
  });
}

async function drain(state: ExecutorState): Promise<void> {
  try {
    while (hasWork(state)) await runNext(state);
    state.failures = 0;
  } catch (error) {
    if (state.isStopped) return;
    LOG.info("Retrying a replicated SQL operation", {
      reason: messageOf(error),
    });
    const delayMs = backoffMs(++state.failures, RETRY);
    state.timer = state.options.clock.after(delayMs, () => {
      state.timer = null;
      wake(state);
    });
  }
}

async function runNext(state: ExecutorState): Promise<void> {
  const { options, open } = state;
  // The local state may be stale: another node may be the primary and have run the operation.
  await options.confirm();
  const epoch = options.primaryEpoch();
  const operation = nextSqlOperation(options.queue());
  if (epoch === 0 || operation === null || state.isStopped) return;
  if (state.current.index !== operation.index) {
    state.current = { index: operation.index, breaks: [] };
  }
  const verdict = await runOperation({
    instance: options.instance,
    operation,
    breaks: state.current.breaks,
    open,
  });
  if (state.isStopped) return;
  const outcome = { ...verdict, epoch, atMs: Date.now() };
  await options.finish(
    operation.index,
    outcome,
    redactSqlLiterals(operation.sql),
  );
  state.failures = 0;
}
