/**
 * Keeps a token with the right `keys` within its prefix.
 *
 * @module
 */
import {
  type KvOperation,
  type KvRange,
  prefixRange,
  textToByteString,
} from "../../raft/machines/mod.ts";
import { type CallerIdentity, Problem } from "../request/mod.ts";
import type { NodeContext } from "./context.ts";

type Keys = { readonly key: string; readonly rangeEnd?: KvRange["rangeEnd"] };

/** @throws {Problem} If a key or range reaches beyond the caller's prefix. */
export function requireKeys(
  { prefix, caller }: CallerIdentity,
  ...wanted: readonly Keys[]
): void {
  if (!prefix) return;
  const own = prefixRange(textToByteString(prefix));
  // The end "\0" stands for all later keys. No prefix has it, because UTF-8 has no byte 255.
  const isWithin = ({ key, rangeEnd = "" }: Keys): boolean =>
    key.startsWith(own.key) && rangeEnd !== "\0" && rangeEnd <= own.rangeEnd;
  if (wanted.every(isWithin)) return;
  throw new Problem(
    "forbidden",
    `The ${caller} may use only keys that begin with ${JSON.stringify(prefix)}`,
  );
}

/** @throws {Problem} If a lease has keys beyond the caller's prefix. */
export function requireLease(
  { machine }: NodeContext,
  identity: CallerIdentity,
  id: number,
): void {
  if (!identity.prefix) return;
  for (const key of machine.kv.lease(id)?.keys ?? []) {
    requireKeys(identity, { key });
  }
}

/** @throws {Problem} If an operation reads or changes anything beyond the caller's prefix. */
export function requireOperation(
  context: NodeContext,
  identity: CallerIdentity,
  operation: KvOperation,
): void {
  if (!identity.prefix) return;
  if (operation.type === "lease_revoke" || operation.type === "lease_renew") {
    return requireLease(context, identity, operation.id);
  }
  const parts = operation.type === "transaction"
    ? [...operation.comparisons, ...operation.success, ...operation.failure]
    : [operation];
  for (const part of parts) {
    if ("key" in part) requireKeys(identity, part);
    if ("lease" in part && part.lease) {
      requireLease(context, identity, part.lease);
    }
  }
}
