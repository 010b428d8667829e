import { createHash } from "node:crypto";
import { Problem } from "../platform/http/problem.ts";
import { defineRoute, type Route, type RouteCall } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { ETCD_INFO, ETCD_READ, ETCD_WRITE, etcdHeader } from "./etcd.ts";
import { BOOLEAN_FIELD, etcdBody, etcdProblem, UNSIGNED_FIELD, unsupportedField } from "./etcd_body.ts";
import { decodeKvResult, encodeKvOperation, type KvOperation } from "./operation.ts";
import { commitKvOperation, requireLease } from "./routes.ts";
import {
  ETCD_DONE_RESPONSE,
  ETCD_GRANT_RESPONSE,
  ETCD_KEEP_ALIVE_RESPONSE,
  ETCD_LEASES_RESPONSE,
  ETCD_TTL_RESPONSE,
  KV_API,
} from "./schemas.ts";
import { KV } from "./state.ts";

/** The minimum TTL; etcd rounds up, too. */
const MIN_TTL_SECONDS = 1;
const ID_BYTES = 6;
const LEASE_NOT_FOUND = "etcdserver: requested lease not found";

const ID = { ID: UNSIGNED_FIELD };

export function etcdLeaseRoutes(node: LocalNode): Route[] {
  return [
    defineRoute("POST /v3/lease/grant", {
      ...ETCD_WRITE,
      summary: "Make a lease, as etcd does",
      body: etcdBody({ TTL: UNSIGNED_FIELD, ...ID }),
      response: ETCD_GRANT_RESPONSE,
    }, async ({ body: { TTL: ttlSeconds, ID: wanted } }, call) => {
      const seconds = Math.max(ttlSeconds, MIN_TTL_SECONDS);
      const id = wanted === 0 ? leaseIdFor(call) : wanted;
      const ttlMs = seconds * 1000;
      if (!Number.isSafeInteger(ttlMs)) throw etcdProblem("etcdserver: too large lease TTL");
      const operation: KvOperation = { type: "lease_grant", id, ttlMs };
      const { revision } = await commitKvOperation(node, call, operation);
      const header = etcdHeader(node, revision);
      return { header, ID: String(id), TTL: String(seconds) };
    }),
    defineRoute("POST /v3/lease/revoke", {
      ...ETCD_WRITE,
      summary: "End a lease and its keys, as etcd does",
      body: etcdBody(ID),
      response: ETCD_DONE_RESPONSE,
    }, async ({ body: { ID: id } }, call) => {
      const result = await commitKvOperation(node, call, { type: "lease_revoke", id });
      return { header: etcdHeader(node, result.revision) };
    }),
    defineRoute("POST /v3/lease/keepalive", {
      ...ETCD_WRITE,
      summary: "Renew a lease, as etcd does",
      body: etcdBody(ID),
      response: ETCD_KEEP_ALIVE_RESPONSE,
    }, async ({ body: { ID: id } }, call) => {
      requireLease(node, call.identity, id);
      const data = encodeKvOperation({ type: "lease_renew", id });
      const result = decodeKvResult(await node.proposer.proposeOnce(KV, data, call));
      // As in etcd, an expired lease is not an error: the response just has no TTL.
      if (result.type === "refused" && result.message !== LEASE_NOT_FOUND) {
        throw new Problem("bad_request", result.message);
      }
      const { revision, ttlMs } = result.type === "lease" ? result : { revision: node.state(KV).revision(), ttlMs: 0 };
      const header = etcdHeader(node, revision);
      const ttl = ttlMs === 0 ? {} : { TTL: String(ttlMs / 1000) };
      return { result: { header, ID: String(id), ...ttl } };
    }),
    defineRoute("POST /v3/lease/timetolive", {
      ...ETCD_READ,
      summary: "The remaining TTL of a lease, as in etcd",
      body: etcdBody({ ...ID, keys: BOOLEAN_FIELD }),
      response: ETCD_TTL_RESPONSE,
    }, async ({ body: { ID: id, keys: withKeys } }, { identity }) => {
      const kv = node.state(KV);
      const { lease, revision, remainingMs } = await node.read(() => ({
        lease: kv.lease(id),
        revision: kv.revision(),
        remainingMs: kv.remainingMs(id),
      }));
      const header = etcdHeader(node, revision);
      if (!lease) return { header, ID: String(id), TTL: "-1" };
      requireLease(node, identity, id);
      const keys = withKeys ? [...lease.keys].sort() : [];
      return {
        header,
        ID: String(id),
        TTL: String(Math.floor(remainingMs / 1000)),
        grantedTTL: String(lease.ttlMs / 1000),
        ...keys.length > 0 && { keys: keys.map((key) => btoa(key)) },
      };
    }),
    defineRoute("POST /v3/lease/leases", {
      ...ETCD_INFO,
      isData: true,
      summary: "All leases, as etcd lists them",
      body: etcdBody({}),
      response: ETCD_LEASES_RESPONSE,
    }, async () => {
      const kv = node.state(KV);
      const { ids, revision } = await node.read(() => ({ ids: kv.leaseIds(), revision: kv.revision() }));
      const header = etcdHeader(node, revision);
      const leases = ids.map((id) => ({ ID: String(id) }));
      return { header, ...leases.length > 0 && { leases } };
    }),
    defineRoute("POST /v3/kv/compaction", {
      ...KV_API["POST /v3/kv/compaction"],
      // Compaction takes effect at once, so `physical` has nothing to wait for.
      body: etcdBody({ revision: UNSIGNED_FIELD, physical: unsupportedField(false, true) }),
    }, async ({ body: { revision } }, call) => {
      const result = await commitKvOperation(node, call, { type: "compact", revision });
      return { header: etcdHeader(node, result.revision) };
    }),
  ];
}

/** A retry gets the first attempt's result, so the same Idempotency-Key must lead to the same ID. */
function leaseIdFor({ deadline }: RouteCall): number {
  const seed = deadline.key() ?? crypto.randomUUID();
  const bytes = createHash("sha256").update(seed).digest().subarray(0, ID_BYTES);
  return 1 + bytes.reduce((number, byte) => number * 256 + byte, 0);
}
