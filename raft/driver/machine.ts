import { messageOf } from "../../base/mod.ts";
import { RaftError } from "../errors.ts";
import type { Index } from "../core/mod.ts";
import type { RaftStateMachine } from "../ports.ts";

/**
 * Calls the state machine. Its errors become `apply_failed`, to distinguish them from storage errors.
 *
 * @param what The context for the error message: "on entry 7".
 * @param run Calls the machine.
 */
export function callStateMachine<T>(what: string, run: () => T): T {
  try {
    return run();
  } catch (cause) {
    const message = `The state machine failed ${what}: ${messageOf(cause)}; ` +
      "fix the state machine and restart the node";
    throw new RaftError("apply_failed", message, { cause });
  }
}

/**
 * Starts a snapshot of the state machine and reads the first piece at once. A generator captures its state only on
 * the first `next()`, and more entries are applied before the second.
 */
export function beginMachineSnapshot(
  machine: RaftStateMachine,
  index: Index,
): Iterator<Uint8Array> {
  const what = `in its snapshot at ${index}`;
  const pieces = callStateMachine(
    what,
    () => machine.createSnapshot(index)[Symbol.iterator](),
  );
  let ahead: IteratorResult<Uint8Array> | null = callStateMachine(
    what,
    () => pieces.next(),
  );
  return {
    next(): IteratorResult<Uint8Array> {
      const piece = ahead ?? callStateMachine(what, () => pieces.next());
      ahead = null;
      return piece;
    },
    return(): IteratorResult<Uint8Array> {
      return pieces.return?.() ?? { done: true, value: undefined };
    },
  };
}
