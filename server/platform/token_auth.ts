/**
 * Identifies the bearer of an API token. A token is either in one of this node's files, or a named one in the
 * replicated state (tokens.ts). That state may lag behind a revocation, so a named token is confirmed by a quorum
 * before it is used.
 *
 * @module
 */
import { timingSafeEqual } from "node:crypto";
import type { AccessRules } from "./http/access.ts";
import { type CallDeadline, proposeLimitsFor } from "./http/call_deadline.ts";
import type { Permission } from "./http/contract.ts";
import { type CallerIdentity, revokedProblem } from "./http/permissions.ts";
import { Problem } from "./http/problem.ts";
import type { LocalNode } from "./local_node.ts";
import type { FileTokens } from "./tls/credentials.ts";
import type { FileWatcher } from "./tls/file_watcher.ts";
import { findToken, hashToken, type NamedToken, TOKEN_PREFIX, TOKENS } from "./tokens.ts";

const TOKEN_FILES = [
  { setting: "token_file", field: "admin", permission: "administer" },
  { setting: "route_token_file", field: "route", permission: "route" },
] as const;

/** A token from one of the node's token files. */
interface FileToken {
  readonly hash: Uint8Array;
  readonly identity: CallerIdentity;
}

function hashFileTokens(tokens: FileWatcher<FileTokens>): FileToken[] {
  const hashed: FileToken[] = [];
  for (const { setting, field, permission } of TOKEN_FILES) {
    const token = tokens.current()[field];
    if (token === null) continue;
    const isReplaced = (): boolean => tokens.current()[field] !== token;
    hashed.push({ hash: hashToken(token), identity: { caller: `token ${setting}`, permission, isReplaced } });
  }
  return hashed;
}

/** Builds the rules by which the API identifies its callers over TCP. */
export function accessRules(node: LocalNode): AccessRules {
  const { socket } = node.config.api;
  const { tokens } = node.credentials;
  let fileTokens = hashFileTokens(tokens);
  tokens.onChange(() => {
    fileTokens = hashFileTokens(tokens);
  });
  return {
    identify: (token) => {
      const presented = hashToken(token);
      // Compare the hashes of all file tokens, so that timing reveals nothing about them.
      const [match] = fileTokens.filter(({ hash }) => timingSafeEqual(presented, hash));
      return match?.identity ??
        identifyNamedToken(node, presented.toString("hex"));
    },
    mayBeUnapplied: (token) => mayBeUnappliedToken(node, token),
    authenticationHint: "send Authorization: Bearer TOKEN. " +
      'To create a token, run "pgraft ctl token create NAME --permission read" on a node. ' +
      `The Unix socket requires no token: curl --unix-socket ${socket}`,
  };
}

/**
 * Looks up the bearer of a token in the locally applied state; null if the token is unknown. The state may be stale, so
 * the identity grants nothing until `named.check()` has confirmed it.
 */
function identifyNamedToken(node: LocalNode, hash: string): CallerIdentity | null {
  const find = (): NamedToken | null => findToken(node.state(TOKENS), hash, Date.now());
  const token = find();
  if (!token) return null;

  const isValid = (): boolean => find() !== null;
  const requireValid = (permission = token.right): Permission => {
    if (isValid()) return permission;
    throw revokedProblem();
  };

  const check = async (isStatus: boolean, deadline: CallDeadline): Promise<Permission> => {
    // Only a status request may rely on the local state, and only if a quorum has confirmed that state since this node
    // started. Until then, it may lack a revocation that was committed while the node was down.
    const needsQuorum = !isStatus || !node.hasConfirmed;
    if (needsQuorum) {
      return await node.verifyCredential(requireValid, proposeLimitsFor(deadline).timeoutMs);
    }

    // The status must stay readable during an outage, so it needs no quorum once the state has been confirmed.
    if (token.right !== "administer") return requireValid();
    // An administrator's status includes queries and parameter values, which may be secrets. Without a quorum,
    // the token is therefore downgraded.
    const permission = await hasQuorum(node) ? token.right : "read";
    return requireValid(permission);
  };
  return { caller: `token ${token.name}`, permission: token.right, prefix: token.prefix, named: { isValid, check } };
}

/** Whether a text that is not known as a token may be one that this node has not applied yet. */
function mayBeUnappliedToken(node: LocalNode, text: string): boolean {
  return !node.hasConfirmed && text.startsWith(TOKEN_PREFIX);
}

async function hasQuorum(node: LocalNode): Promise<boolean> {
  if (node.raft.leadership().leaderId === 0) return false;
  try {
    await node.verifyCredential(() => {}, node.electionTimeoutMs);
    return true;
  } catch (error) {
    if (error instanceof Problem) return false;
    throw error;
  }
}
