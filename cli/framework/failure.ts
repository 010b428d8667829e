/**
 * Exit codes, and the error with which a command reports an expected failure.
 *
 * @module
 */
import { escapeLine } from "./text.ts";

/** The exit codes of pgraft's commands. */
export const EXIT = {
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

/** Failures that have their own exit codes in ramctrl, the command-line tool that pgraft can emulate. */
export type FailureKind = "not_found" | "unreachable" | "denied";

/** Thrown when a command fails. `main` prints the message and returns the exit code. */
export class CommandFailure extends Error {
  override readonly name = "CommandFailure";

  constructor(
    message: string,
    readonly exitCode: number,
    /** Advice for the user, printed line by line below the message. */
    readonly hints: readonly string[] = [],
    readonly kind: FailureKind | null = null,
  ) {
    super(message);
  }

  /** The message and the hints, safe to print. */
  get text(): string {
    return [`pgraft: ${this.message}`, ...this.hints].map(escapeLine).join("\n  ");
  }
}

/** The command failed or was refused. */
export function commandFailure(message: string, ...hints: readonly string[]): CommandFailure {
  return new CommandFailure(message, EXIT.failure, hints);
}

/** The command line or the configuration is wrong, and nothing was tried. */
export function usageFailure(message: string, ...hints: readonly string[]): CommandFailure {
  return new CommandFailure(message, EXIT.usage, hints);
}

/**
 * Tells a user who may not read the node's configuration to use sudo; does nothing for root. The generic advice for
 * an unreadable file is to change its owner, which would lock the node's user out.
 *
 * @param alternative Further advice. It is appended verbatim, so it must begin with its own separator.
 */
export function refuseWithoutSudo({ isRoot }: { readonly isRoot: boolean }, alternative = ""): void {
  if (isRoot) return;
  throw commandFailure(
    `Only root and the node's OS user can read the node's configuration: run this with sudo${alternative}`,
  );
}
