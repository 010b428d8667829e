/**
 * The part of a switchover's dry run that asks whether each router can connect to the standbys that could become the
 * primary. The answers only inform the operator (R51 in docs/internals/rules.md).
 *
 * The question is an optional field of the survey, so an older router or node answers the rest as before.
 *
 * @module
 */
import {
  type ClusterState,
  type DatabaseNode,
  mayBePromotedDespite,
  type MemberId,
  primaryId,
  siteOf,
} from "../../pg/cluster/mod.ts";
import type { Observations } from "../../pg/policy/mod.ts";
import type { MemberResponses } from "../platform/member_call.ts";
import { CONNECT_FAILURE_TEXTS } from "./data_path/connect_failure.ts";
import type { SessionAnswer, SessionQuery, TargetCheck } from "./data_path/questions.ts";
import type { UnreachableTargetJson } from "./schemas.ts";

/** The streaming standbys that a switchover may promote, in any site. */
export function possibleTargets(state: ClusterState, observations: Observations): DatabaseNode[] {
  return [...state.members.values()].filter((member) => {
    const isStreaming = observations.get(member.id)?.report?.state === "streaming";
    return member.id !== primaryId(state) && isStreaming && mayBePromotedDespite(member, ["remote"]);
  });
}

/** The members to which a query asks the routers to connect. */
export function targetsOf(query: SessionQuery): readonly MemberId[] {
  return query.kind === "survey" ? query.targets ?? [] : [];
}

/** Gives a standalone router's answer exactly one check for each target, under the name that its node knows it by. */
export function withAttributedChecks(
  answer: SessionAnswer,
  query: SessionQuery,
  { caller, host }: NonNullable<TargetCheck["standalone"]>,
): SessionAnswer {
  const checks = targetsOf(query).map((member): TargetCheck => {
    const result = answer.checks?.find((check) => check.member === member)?.result ?? "unknown";
    return { member, result, standalone: { caller, host } };
  });
  return { ...answer, checks };
}

/** Lists each router that has not connected to a target. */
export function listUnreachableTargets(
  targets: readonly DatabaseNode[],
  answers: MemberResponses<SessionAnswer>["answers"],
  nameOf: (id: MemberId) => string,
): UnreachableTargetJson[] {
  return targets.flatMap((target) =>
    answers.flatMap(({ node_id, node, answer }) => {
      // A node of an older release returns no checks, whichever routers it has.
      const checks = answer.checks ?? [{ member: target.id, result: "unknown" }];
      return checks.flatMap(({ member, result, standalone }) => {
        if (member !== target.id || result === "connected") return [];
        const ofNode = answer.checks ? `router on ${node}` : `routers of ${node}`;
        const router = standalone ? `standalone router at ${standalone.host} (${standalone.caller})` : ofNode;
        const name = nameOf(member);
        return {
          target_id: member,
          other_site: target.isRemote ? siteOf(target) : null,
          node_id,
          standalone: standalone ? { caller: standalone.caller, address: standalone.host } : null,
          reason: result,
          text: result === "unknown"
            ? `Could not check whether the ${router} can connect to ${name}. The release there may be too old`
            : `The ${router} cannot connect to ${name}: ${CONNECT_FAILURE_TEXTS[result]}. ` +
              `Its clients could not write if ${name} became the primary`,
        };
      });
    })
  );
}
