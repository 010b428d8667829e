/**
 * The identity of an authenticated caller, and the checks of its permission.
 *
 * @module
 */
import type { CallDeadline } from "./call_deadline.ts";
import type { Permission } from "./contract.ts";
import { Problem } from "./problem.ts";

/** A caller, identified by how it authenticated. */
export type AuditCaller =
  /** A client that presented a token. */
  | `token ${string}`
  /** A client of the node's Unix socket. */
  | "local operator"
  /** A function of the extension, which has checked its caller's privileges in PostgreSQL. */
  | "sql function"
  /** An unauthenticated client. */
  | "nobody";

/** A caller and its permission. */
export interface CallerIdentity {
  readonly caller: AuditCaller;
  /** Null if the caller may use only unauthenticated routes. */
  readonly permission: Permission | null;
  /** With the permission `keys`, what every key must begin with. */
  readonly prefix?: string;
  /** Present for a named token (one from `pgraft ctl token create`), which can be revoked during the call. */
  readonly named?: NamedCredential;
  /** Present for a token from a file. Returns whether the file now holds a different token. */
  readonly isReplaced?: () => boolean;
}

/** Revalidates a named token while its call is in progress. */
export interface NamedCredential {
  /** Whether the token is valid according to the locally applied state, which may be stale. */
  isValid(): boolean;
  /**
   * Confirms the token before a call takes effect, and returns its permission for that call.
   *
   * @param isStatus Whether the call only reads routes or status, which is allowed without a quorum.
   */
  check(isStatus: boolean, deadline: CallDeadline): Promise<Permission>;
}

/** The refusal of a token that was valid when its call began. */
export function revokedProblem(): Problem {
  return new Problem("unauthorized", "The token has expired or was revoked", {
    headers: { "www-authenticate": 'Bearer error="invalid_token"' },
  });
}

/** Whether a caller has a permission, or one that includes it. */
export function hasPermission(identity: CallerIdentity, permission: Permission): boolean {
  const granted = identity.permission;
  if (granted === permission || granted === "administer") return true;
  return granted === "operate" && permission === "read";
}

/** Throws a problem if the caller lacks a permission that `what` needs. */
export function requirePermission(identity: CallerIdentity, permission: Permission, what = "This"): void {
  if (hasPermission(identity, permission)) return;
  throw new Problem(
    "forbidden",
    `${what} requires the ${permission} permission, but the client (${identity.caller}) has the ${identity.permission} permission`,
  );
}
