import type { CallDeadline } from "./call_deadline.ts";
import type { Right } from "./contract.ts";
import { Problem } from "./problem.ts";

/** A caller, identified by how it authenticated. */
export type AuditCaller =
  /** A named token. */
  | `token ${string}`
  /** A client of the node's Unix socket. */
  | "local operator"
  /** A function of the extension, which has checked its caller's rights in PostgreSQL. */
  | "sql function"
  /** Access was denied. */
  | "nobody";

/** A caller and its right. */
export interface CallerIdentity {
  readonly caller: AuditCaller;
  /** Null if the caller may use only unauthenticated routes. */
  readonly right: Right | null;
  /** With the right `keys`, what every key must begin with. */
  readonly prefix?: string;
  /** For a token of the replicated state, which may have been revoked. */
  readonly named?: NamedCredential;
  /** For a token of a file: whether the file has another one by now. */
  readonly isReplaced?: () => boolean;
}

/** How a named token is checked again while its call goes on. */
export interface NamedCredential {
  /** Whether it is valid by the state as it is applied here now. */
  isValid(): boolean;
  /**
   * Checks it before a call takes effect, and returns the right that it has for that call.
   *
   * @param isStatus Whether the call only routes or reads the status, which goes on without a majority.
   */
  check(isStatus: boolean, deadline: CallDeadline): Promise<Right>;
}

/** The refusal of a token that was valid when its call began. */
export function revokedProblem(): Problem {
  return new Problem("unauthorized", "The token has expired or was revoked", {
    headers: { "www-authenticate": 'Bearer error="invalid_token"' },
  });
}

/** Whether a caller has a right, or one that includes it. */
export function hasRight({ right: own }: CallerIdentity, right: Right): boolean {
  return own === right || own === "administer" || own === "operate" && right === "read";
}

/** Throws a problem if the caller lacks a right that `what` needs. */
export function requireRight(identity: CallerIdentity, right: Right, what = "This"): void {
  if (hasRight(identity, right)) return;
  throw new Problem(
    "forbidden",
    `${what} needs the right to ${right}, and the call came with the right ${identity.right} (${identity.caller})`,
  );
}
