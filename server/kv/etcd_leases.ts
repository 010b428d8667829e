import { createHash } from "node:crypto";
import { jsonAnswers, respondWith } from "../platform/http/define_route.ts";
import { Problem } from "../platform/http/problem.ts";
import type { Route, RouteCall, RouteResponse } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { etcdHeader, etcdRoute } from "./etcd.ts";
import { BOOLEAN_FIELD, etcdProblem, UNSIGNED_FIELD, unsupportedField } from "./etcd_body.ts";
import { decodeKvResult, encodeKvOperation, type KvOperation } from "./operation.ts";
import { commitKvOperation, requireLease } from "./routes.ts";
import {
  ETCD_DONE_RESPONSE,
  ETCD_GRANT_RESPONSE,
  ETCD_KEEP_ALIVE_RESPONSE,
  ETCD_LEASES_RESPONSE,
  ETCD_TTL_RESPONSE,
} from "./schemas.ts";
import { KV } from "./state.ts";

/** The minimum TTL; etcd rounds up, too. */
const MIN_TTL_SECONDS = 1;
const ID_BYTES = 6;
const LEASE_NOT_FOUND = "etcdserver: requested lease not found";

const ID = { ID: UNSIGNED_FIELD };

export function etcdLeaseRoutes(node: LocalNode): Route[] {
  return [
    etcdRoute(node, {
      path: "/v3/lease/grant",
      access: "operate",
      isForKeys: true,
      isData: true,
      summary: "Make a lease, as etcd does",
      fields: { TTL: UNSIGNED_FIELD, ...ID },
      answers: jsonAnswers(ETCD_GRANT_RESPONSE),
      handle: (node, { TTL, ID }, call) => grant(node, TTL, ID, call),
    }),
    etcdRoute(node, {
      path: "/v3/lease/revoke",
      access: "operate",
      isForKeys: true,
      isData: true,
      summary: "End a lease and its keys, as etcd does",
      fields: ID,
      answers: jsonAnswers(ETCD_DONE_RESPONSE),
      handle: (node, { ID }, call) => revoke(node, ID, call),
    }),
    etcdRoute(node, {
      path: "/v3/lease/keepalive",
      access: "operate",
      isForKeys: true,
      isData: true,
      summary: "Renew a lease, as etcd does",
      fields: ID,
      answers: jsonAnswers(ETCD_KEEP_ALIVE_RESPONSE),
      handle: (node, { ID }, call) => keepAlive(node, ID, call),
    }),
    ...readRoutes(node),
    etcdRoute(node, {
      path: "/v3/kv/compaction",
      access: "operate",
      summary: "Compact the history up to a revision, as etcd does",
      // Compaction takes effect at once, so `physical` has nothing to wait for.
      fields: { revision: UNSIGNED_FIELD, physical: unsupportedField(false, true) },
      answers: jsonAnswers(ETCD_DONE_RESPONSE),
      handle: (node, { revision }, call) => compact(node, revision, call),
    }),
  ];
}

function readRoutes(node: LocalNode): Route[] {
  return [
    etcdRoute(node, {
      path: "/v3/lease/timetolive",
      access: "read",
      isForKeys: true,
      summary: "The remaining TTL of a lease, as in etcd",
      fields: { ...ID, keys: BOOLEAN_FIELD },
      answers: jsonAnswers(ETCD_TTL_RESPONSE),
      handle: (node, { ID, keys }, call) => timeToLive(node, ID, keys, call),
    }),
    etcdRoute(node, {
      path: "/v3/lease/leases",
      access: "read",
      summary: "All leases, as etcd lists them",
      fields: {},
      answers: jsonAnswers(ETCD_LEASES_RESPONSE),
      handle: list,
    }),
  ];
}

async function grant(node: LocalNode, ttlSeconds: number, wanted: number, call: RouteCall): Promise<RouteResponse> {
  const seconds = Math.max(ttlSeconds, MIN_TTL_SECONDS);
  const id = wanted === 0 ? leaseIdFor(call) : wanted;
  const ttlMs = seconds * 1000;
  if (!Number.isSafeInteger(ttlMs)) throw etcdProblem("etcdserver: too large lease TTL");
  const operation: KvOperation = { type: "lease_grant", id, ttlMs };
  const { revision } = await commitKvOperation(node, call, operation);
  const header = etcdHeader(node, revision);
  return respondWith(ETCD_GRANT_RESPONSE, { header, ID: String(id), TTL: String(seconds) });
}

/** A retry gets the first attempt's result, so the same Idempotency-Key must lead to the same ID. */
function leaseIdFor({ end }: RouteCall): number {
  const seed = end.key() ?? crypto.randomUUID();
  const bytes = createHash("sha256").update(seed).digest().subarray(0, ID_BYTES);
  return 1 + bytes.reduce((number, byte) => number * 256 + byte, 0);
}

async function revoke(node: LocalNode, id: number, call: RouteCall): Promise<RouteResponse> {
  const result = await commitKvOperation(node, call, { type: "lease_revoke", id });
  return respondWith(ETCD_DONE_RESPONSE, { header: etcdHeader(node, result.revision) });
}

/** As in etcd, an expired lease is not an error: the response just has no TTL. */
async function keepAlive(node: LocalNode, id: number, call: RouteCall): Promise<RouteResponse> {
  requireLease(node, call.identity, id);
  const data = encodeKvOperation({ type: "lease_renew", id });
  const result = decodeKvResult(await node.proposer.proposeOnce(KV, data, call));
  if (result.type === "refused" && result.message !== LEASE_NOT_FOUND) throw new Problem("bad_request", result.message);
  const { revision, ttlMs } = result.type === "lease" ? result : { revision: node.state(KV).revision(), ttlMs: 0 };
  const header = etcdHeader(node, revision);
  const ttl = ttlMs === 0 ? {} : { TTL: String(ttlMs / 1000) };
  return respondWith(ETCD_KEEP_ALIVE_RESPONSE, { result: { header, ID: String(id), ...ttl } });
}

async function timeToLive(
  node: LocalNode,
  id: number,
  withKeys: boolean,
  { identity }: RouteCall,
): Promise<RouteResponse> {
  const kv = node.state(KV);
  const { lease, revision, remainingMs } = await node.read(() => ({
    lease: kv.lease(id),
    revision: kv.revision(),
    remainingMs: kv.remainingMs(id),
  }));
  const header = etcdHeader(node, revision);
  if (!lease) return respondWith(ETCD_TTL_RESPONSE, { header, ID: String(id), TTL: "-1" });
  requireLease(node, identity, id);
  const keys = withKeys ? [...lease.keys].sort() : [];
  return respondWith(ETCD_TTL_RESPONSE, {
    header,
    ID: String(id),
    TTL: String(Math.floor(remainingMs / 1000)),
    grantedTTL: String(lease.ttlMs / 1000),
    ...(keys.length > 0 ? { keys: keys.map((key) => btoa(key)) } : {}),
  });
}

async function list(node: LocalNode): Promise<RouteResponse> {
  const kv = node.state(KV);
  const { ids, revision } = await node.read(() => ({ ids: kv.leaseIds(), revision: kv.revision() }));
  const header = etcdHeader(node, revision);
  const leases = ids.map((id) => ({ ID: String(id) }));
  return respondWith(ETCD_LEASES_RESPONSE, { header, ...(leases.length > 0 ? { leases } : {}) });
}

async function compact(node: LocalNode, revision: number, call: RouteCall): Promise<RouteResponse> {
  const result = await commitKvOperation(node, call, { type: "compact", revision });
  return respondWith(ETCD_DONE_RESPONSE, { header: etcdHeader(node, result.revision) });
}
