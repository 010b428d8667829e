/**
 * The entry point of a router thread. The first message configures it. After that it blocks in epoll, and reads
 * messages when an eventfd wakes it.
 *
 * @module
 */
import { resetPriority } from "../../../base/mod.ts";
import { runRouterLoop } from "./loop.ts";
import type { LoopSettings, ThreadCommand, ThreadEvent } from "./messages.ts";
import { openSharedState } from "./shared_state.ts";
import { openLibc, yieldToWakers } from "./sockets.ts";

/** The first message to a router thread. */
export interface LoopStart {
  readonly settings: LoopSettings;
  readonly wakeFd: number;
  /** The loop's index. */
  readonly index: number;
  /** The memory shared with the other loops. */
  readonly memory: SharedArrayBuffer;
  /** The eventfd that signals handed clients. */
  readonly handFd: number;
}

/** The worker's name. A single-file bundle uses it to detect that it runs as a router thread. */
export const THREAD_NAME = "pgraft_router";

interface WorkerScope {
  readonly name?: string;
  postMessage(event: ThreadEvent): void;
  close(): void;
  onmessage: ((event: MessageEvent) => void) | null;
}

/** Commands that were received but not yet processed. */
const COMMANDS: ThreadCommand[] = [];
const ARRIVAL: { notify: () => void } = { notify: () => {} };

/** Waits until `count` commands have arrived, and returns them. */
async function take(count: number): Promise<ThreadCommand[]> {
  while (COMMANDS.length < count) {
    await new Promise<void>((resolve) => ARRIVAL.notify = resolve);
  }
  return COMMANDS.splice(0, count);
}

function begin(scope: WorkerScope): void {
  scope.onmessage = ({ data }: MessageEvent<LoopStart>): void => {
    scope.onmessage = ({ data }: MessageEvent<ThreadCommand>): void => {
      COMMANDS.push(data);
      ARRIVAL.notify();
    };
    void run(scope, data);
  };
  scope.postMessage({ kind: "here" });
}

async function run(
  scope: WorkerScope,
  { settings, wakeFd, handFd, index, memory }: LoopStart,
): Promise<void> {
  // Relaying client traffic needs no priority over PostgreSQL.
  resetPriority();
  const libc = openLibc();
  yieldToWakers(libc);
  await runRouterLoop(
    libc,
    settings,
    { index, shared: openSharedState(memory) },
    { wakeFd, handFd, take },
    (event) => scope.postMessage(event),
  );
  libc.close();
  scope.close();
}

const scope = self as unknown as WorkerScope;
if (scope.name === THREAD_NAME) begin(scope);
