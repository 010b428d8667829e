import { type Clock, messageOf, type Timer } from "../../base/mod.ts";
import type { Instance, OwnConnection } from "../../pg/instance/mod.ts";
import { logger } from "../observe/mod.ts";
import { nextOperation, type SqlOutcome, type SqlQueue } from "../state/mod.ts";
import { runOperation } from "./run_operation.ts";
import { withoutValues } from "./sql_statements.ts";

/** The first retry delay after an attempt with an unknown outcome. It doubles with each attempt. */
const MIN_RETRY_MS = 100;
const MAX_RETRY_MS = 2000;

const LOG = logger("execute");

/** Options of {@linkcode startExecutor}. */
export interface ExecutorOptions {
  readonly instance: Instance;
  readonly clock: Clock;
  /** The operations as this node knows them. */
  queue(): SqlQueue;
  /** The epoch in which this node is the open primary; 0 while it is not. */
  reign(): number;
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
export interface Executor {
  /** Called when the queue or the primary may have changed. */
  groupChanged(): void;
  stop(): Promise<void>;
}

interface Memory {
  readonly options: ExecutorOptions;
  /** Open connections. */
  readonly open: Set<OwnConnection>;
  /** The current operation, and the errors that interrupted its attempts. */
  turn: { readonly index: number; readonly breaks: unknown[] };
  isStopped: boolean;
  isWorking: boolean;
  retryMs: number;
  timer: Timer | null;
  work: Promise<void>;
}

/** Starts to run replicated SQL. */
export function startExecutor(options: ExecutorOptions): Executor {
  const memory: Memory = {
    options,
    open: new Set(),
    turn: { index: 0, breaks: [] },
    isStopped: false,
    isWorking: false,
    retryMs: MIN_RETRY_MS,
    timer: null,
    work: Promise.resolve(),
  };
  return {
    groupChanged: () => poke(memory),
    async stop(): Promise<void> {
      memory.isStopped = true;
      memory.timer?.cancel();
      await Promise.all([...memory.open].map((one) => one.end()));
      await memory.work;
    },
  };
}

function hasTurn({ options, isStopped }: Memory): boolean {
  return !isStopped && options.reign() !== 0 &&
    nextOperation(options.queue()) !== null;
}

function poke(memory: Memory): void {
  if (memory.isWorking || memory.timer || !hasTurn(memory)) return;
  memory.isWorking = true;
  memory.work = drain(memory).finally(() => {
    memory.isWorking = false;
  });
}

async function drain(memory: Memory): Promise<void> {
  try {
    while (hasTurn(memory)) await runNext(memory);
    memory.retryMs = MIN_RETRY_MS;
  } catch (error) {
    if (memory.isStopped) return;
    LOG.info("Retrying a replicated SQL operation", {
      reason: messageOf(error),
    });
    memory.timer = memory.options.clock.after(memory.retryMs, () => {
      memory.timer = null;
      poke(memory);
    });
    memory.retryMs = Math.min(2 * memory.retryMs, MAX_RETRY_MS);
  }
}

async function runNext(memory: Memory): Promise<void> {
  const { options, open } = memory;
  // The local state may be stale: another node may be the primary and have run the operation.
  await options.confirm();
  const epoch = options.reign();
  const operation = nextOperation(options.queue());
  if (epoch === 0 || operation === null || memory.isStopped) return;
  if (memory.turn.index !== operation.index) {
    memory.turn = { index: operation.index, breaks: [] };
  }
  const verdict = await runOperation({
    instance: options.instance,
    operation,
    breaks: memory.turn.breaks,
    open,
  });
  if (memory.isStopped) return;
  const outcome = { ...verdict, epoch, atMs: Date.now() };
  await options.finish(
    operation.index,
    outcome,
    withoutValues(operation.sql),
  );
  memory.retryMs = MIN_RETRY_MS;
}
