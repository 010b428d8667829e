/**
 * A subset of etcd's v3 JSON gateway: put, compaction, member list and status. Keys and values are in base64, and
 * 64-bit numbers are strings.
 *
 * @module
 */
import * as v from "valibot";
import type { MemberStatus } from "../../raft/mod.ts";
import { defineRoute, type Route } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { commitKvOperation } from "./commit.ts";
import {
  ETCD_MEMBERS_RESPONSE,
  ETCD_PUT_RESPONSE,
  ETCD_STATUS_RESPONSE,
  type EtcdHeaderJson,
  type EtcdMemberJson,
  type EtcdRecordJson,
} from "./etcd_schemas.ts";
import { fromBase64 } from "./json.ts";
import type { KvRecord } from "./operation.ts";
import { KV_API } from "./schemas.ts";
import { KV } from "./state.ts";

const NO_KEY = "a key must not be empty";
const UNSUPPORTED = "this option is not supported; omit it";
const BASE64 = v.string("expected a base64 string");
const FLAG = v.optional(v.boolean("expected true or false"));
const UNSUPPORTED_FLAG = v.optional(v.literal(false, UNSUPPORTED));

/** As in etcd, unknown fields are ignored, and a name may be written in camel case. */
const PUT_BODY = v.object({
  key: v.pipe(BASE64, v.nonEmpty(NO_KEY)),
  value: v.optional(BASE64, ""),
  lease: v.optional(v.picklist([0, "0"], UNSUPPORTED)),
  prev_kv: FLAG,
  prevKv: FLAG,
  ignore_value: UNSUPPORTED_FLAG,
  ignoreValue: UNSUPPORTED_FLAG,
  ignore_lease: UNSUPPORTED_FLAG,
  ignoreLease: UNSUPPORTED_FLAG,
}, NO_KEY);

/** What the routes that describe members have in common. */
const ETCD_INFO = { access: "read", body: v.object({}) } as const;

/** A few routes of etcd's JSON gateway. As in etcd, responses omit zero, empty and false fields. */
export function etcdRoutes(node: LocalNode): Route[] {
  return [memberListRoute(node), putRoute(node), compactionRoute(node), statusRoute(node)];
}

function memberListRoute(node: LocalNode): Route {
  return defineRoute("POST /v3/cluster/member/list", {
    ...ETCD_INFO,
    summary: "List the Raft members (etcd-compatible)",
    response: ETCD_MEMBERS_RESPONSE,
  }, () => {
    const { members } = node.status();
    return {
      header: etcdHeader(node, node.state(KV).revision()),
      members: members.map((member) => memberToEtcd(node, member)),
    };
  });
}

function putRoute(node: LocalNode): Route {
  return defineRoute("POST /v3/kv/put", {
    access: "operate",
    isForKeys: true,
    isData: true,
    summary: "Set a key (etcd-compatible)",
    body: PUT_BODY,
    response: ETCD_PUT_RESPONSE,
  }, async ({ body }, call) => {
    const result = await commitKvOperation(node, call, {
      type: "put",
      key: fromBase64("key", body.key),
      value: fromBase64("value", body.value),
      returnPrevious: body.prev_kv ?? body.prevKv ?? false,
      atMs: Date.now(),
    });
    const header = etcdHeader(node, result.revision);
    const previous = result.type === "put" ? result.previous : null;
    if (!previous) return { header };
    return { header, prev_kv: recordToEtcd(previous) };
  });
}

function compactionRoute(node: LocalNode): Route {
  return defineRoute("POST /v3/kv/compaction", KV_API["POST /v3/kv/compaction"], async ({ body }, call) => {
    const result = await commitKvOperation(node, call, { type: "compact", revision: Number(body.revision) });
    return { header: etcdHeader(node, result.revision) };
  });
}

function statusRoute(node: LocalNode): Route {
  return defineRoute("POST /v3/maintenance/status", {
    ...ETCD_INFO,
    summary: "Get this node's status (etcd-compatible)",
    response: ETCD_STATUS_RESPONSE,
  }, () => {
    const raft = node.status();
    const size = String(node.state(KV).sizeBytes());
    const isLearner = raft.members.some(({ id, role }) => id === node.id && role === "learner");
    const status = {
      header: etcdHeader(node, node.state(KV).revision()),
      version: node.version,
      dbSize: size,
      leader: String(raft.leaderId),
      raftIndex: String(raft.commitIndex),
      raftTerm: String(raft.term),
      raftAppliedIndex: String(raft.appliedIndex),
      dbSizeInUse: size,
    };
    return isLearner ? { ...status, isLearner } : status;
  });
}

/** The `header` field of every etcd response. */
function etcdHeader(node: LocalNode, revision: number): EtcdHeaderJson {
  return {
    cluster_id: node.clusterNumber,
    member_id: String(node.id),
    revision: String(revision),
    raft_term: String(node.raft.term()),
  };
}

function recordToEtcd(record: KvRecord): EtcdRecordJson {
  const json = {
    key: btoa(record.key),
    create_revision: String(record.createRevision),
    mod_revision: String(record.modRevision),
    version: String(record.version),
  };
  return record.value === "" ? json : { ...json, value: btoa(record.value) };
}

/** As in etcd, a member that has not started yet has no name and no client URL. */
function memberToEtcd({ machine, schemes }: LocalNode, { id, address, role }: MemberStatus): EtcdMemberJson {
  const info = machine.get(MEMBER_TABLE).get(id);
  const peerURLs = [`${schemes.peers}://${address}`];
  const member = info
    ? { ID: String(id), name: info.name, peerURLs, clientURLs: [`${schemes.api}://${info.api}`] }
    : { ID: String(id), peerURLs };
  return role === "learner" ? { ...member, isLearner: true } : member;
}
