import type { MemberStatus } from "../../raft/mod.ts";
import type { Route, RouteResponse } from "../http/mod.ts";
import { ETCD_MEMBERS_RESPONSE, type EtcdMemberJson } from "../schemas/mod.ts";
import { type NodeContext, raftStatus } from "./context.ts";
import { jsonAnswers, respondWith } from "./define_route.ts";
import { etcdHeader, etcdRoute } from "./etcd.ts";

/** Etcd's routes about members. */
export function etcdMemberRoutes(context: NodeContext): Route[] {
  return [
    etcdRoute(context, {
      path: "/v3/cluster/member/list",
      access: "read",
      summary: "The members, as etcd lists them",
      fields: {},
      answers: jsonAnswers(ETCD_MEMBERS_RESPONSE),
      handle: list,
    }),
  ];
}

function list(context: NodeContext): RouteResponse {
  const { members } = raftStatus(context);
  return respondWith(ETCD_MEMBERS_RESPONSE, {
    header: etcdHeader(context, context.machine.kv.revision()),
    members: members.map((member) => memberToEtcd(context, member)),
  });
}

/** As in etcd, a member that has not started yet has no name and no client URL. */
function memberToEtcd(
  { machine, schemes }: NodeContext,
  { id, address, role }: MemberStatus,
): EtcdMemberJson {
  const info = machine.members().get(id);
  return {
    ID: String(id),
    ...(info ? { name: info.name } : {}),
    peerURLs: [`${schemes.peers}://${address}`],
    ...(info ? { clientURLs: [`${schemes.api}://${info.api}`] } : {}),
    ...(role === "learner" ? { isLearner: true } : {}),
  };
}
