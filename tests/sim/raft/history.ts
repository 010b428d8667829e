/** An operation whose caller got an answer. */
export interface CompletedOperation<I, O> {
  readonly type: "completed";
  readonly client: number;
  readonly input: I;
  readonly output: O;
  /** When the call was made, in any unit that orders the whole history. */
  readonly calledAt: number;
  /** When the answer arrived. */
  readonly returnedAt: number;
}

/** An operation with an unknown outcome: it took effect at any time after the call, or never. */
export interface UnknownOperation<I> {
  readonly type: "unknown";
  readonly client: number;
  readonly input: I;
  readonly calledAt: number;
}

/** One operation of a history. Operations that definitely failed must be left out. */
export type HistoryOperation<I, O> = CompletedOperation<I, O> | UnknownOperation<I>;

/** The sequential specification of an object. `S` is its immutable state, `I` its input and `O` its output. */
export interface SequentialModel<S, I, O> {
  /** The initial state. */
  readonly init: S;
  /**
   * Applies one operation.
   *
   * @param state The state before it.
   * @param input The request.
   * @param output The response, or undefined if it is unknown.
   * @returns The next state, or null if this output is impossible.
   */
  step(state: S, input: I, output: O | undefined): { readonly state: S } | null;
  equal(a: S, b: S): boolean;
  /** Hashes a state. Equal states must have equal hashes. */
  hash(state: S): string | number;
  /** Names the independent part of the object that an operation is about, such as its key. */
  partition(input: I): string;
  /** Formats an operation. */
  describe(input: I, output: O | undefined): string;
  /** Formats a state. */
  describeState(state: S): string;

  // The remaining methods only prune the search. `false` and `null` are always safe results.

  /** Whether an operation with this output leaves every state unchanged: a read, or a failed compare-and-set. */
  isReadOnly(input: I, output: O): boolean;
  /** Returns the hash of the only state in which an operation can give this output. */
  requires(input: I, output: O): string | number | null;
  /** Returns the hash of the only state that an operation can lead to, if it changes anything. */
  produces(input: I): string | number | null;
  /** Names an operation's effect. Unknown operations with the same effect are interchangeable. */
  effect(input: I): string | null;
}
