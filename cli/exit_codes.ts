/** The exit codes of pgraft's commands. */
export const EXIT = {
  /** Success. */
  ok: 0,
  /** The command failed or was refused. */
  failure: 1,
  /** The command line or the configuration is wrong; nothing was tried. */
  usage: 2,
  /** No leader or no quorum; nothing happened. */
  noLeader: 3,
  /** The command timed out, or its outcome is unknown. */
  unknown: 4,
  /** Ctrl-C. */
  interrupted: 130,
  /** The reader closed the output pipe. A shell reports the same code for SIGPIPE. */
  brokenPipe: 141,
} as const;

/** Failures that ramctrl has exit codes for. */
export type FailureKind = "not_found" | "unreachable" | "denied";

/** Thrown when a command fails. `main` prints the message and returns the exit code. */
export class CommandFailure extends Error {
  override readonly name = "CommandFailure";
  /** The exit code. */
  readonly exitCode: number;
  /** Advice for the user, printed line by line below the message. */
  readonly hints: readonly string[];
  /** What kind of failure it is, where that is known. */
  readonly kind: FailureKind | null;

  /**
   * @param message What went wrong.
   * @param exitCode One of {@linkcode EXIT}.
   * @param hints Advice for the user.
   * @param kind What kind of failure it is.
   */
  constructor(
    message: string,
    exitCode: number,
    hints: readonly string[] = [],
    kind: FailureKind | null = null,
  ) {
    super(message);
    this.exitCode = exitCode;
    this.hints = hints;
    this.kind = kind;
  }
}
