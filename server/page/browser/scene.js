/** @import { ClusterJson, HistoryRecordJson, MemberJson, OverviewJson, SceneNode } from "./types.ts" */
import { countText, nodeName, sizeText } from "./format.js";

/**
 * @param {OverviewJson} overview
 * @param {MemberJson} member
 */
export function stateText({ members }, { id, state, copy }) {
  if (!members.find((one) => one.id === id)?.answers) return "no answer";
  if (!copy?.total_bytes) return state;
  return `${state} ${
    Math.min(100, Math.floor(100 * copy.done_bytes / copy.total_bytes))
  } %`;
}

/**
 * Only the committed state names the primary, so there are never two.
 *
 * @param {ClusterJson} cluster
 * @param {MemberJson} member
 */
export function roleText({ primary }, { id, kind, role }) {
  if (kind === "witness") return "Witness";
  if (id === primary?.id) return "Primary";
  return role === "primary" && primary === null
    ? "Taking over"
    : role === "standby"
    ? "Standby"
    : "Member";
}

/**
 * @param {OverviewJson} overview
 * @param {MemberJson} member
 * @returns {SceneNode["router"]}
 */
function routerOf(
  { cluster, members },
  { id },
) {
  const { router, answers } = members.find((one) => one.id === id) ?? {};
  if (!router || !answers) return null;
  const primary = cluster.service?.writable ? cluster.primary : null;
  const { read_write: writers, read_only: readers, waiting } = router;
  const count = readers.reduce(
    (sum, one) => sum + one.count,
    writers + waiting,
  );
  /** @type {NonNullable<SceneNode["router"]>["flows"]} */
  const writes = primary
    ? [{ to: primary.id, kind: writers > 0 ? "writes" : "idle" }]
    : [];
  return {
    label: countText(count, "client"),
    isWaiting: primary === null || waiting > 0,
    flows: [
      ...writes,
      ...readers.filter(({ node }) =>
        members.find((one) => one.id === node)?.answers
      ).map(({ node }) => /** @type {const} */ ({
        to: node,
        kind: "reads",
      })),
    ],
  };
}

/**
 * The cluster as it is.
 *
 * @param {OverviewJson} overview
 * @returns {SceneNode[]}
 */
export function liveScene(overview) {
  const { cluster, troubles } = overview;
  return cluster.members.map((member) => {
    const { id, name, state, upstream_id: from } = member;
    const own = troubles.filter((one) =>
      one.member_id === id && one.severity !== "notice"
    );
    const isUp = state === "running" || state === "streaming";
    const sessions = overview.members.find((one) => one.id === id)?.sessions ??
      null;
    const behind = (member.lag_bytes ?? 0) + (member.replay_lag_bytes ?? 0);
    const isOpen = id === cluster.primary?.id && cluster.service?.writable;
    return {
      id,
      name,
      role: roleText(cluster, member),
      state: member.maintenance ? "maintenance" : stateText(overview, member),
      note: [
        isUp &&
        (own.length > 0
          ? `▲ ${own[0]?.kind}`
          : sessions !== null && countText(sessions, "session")),
        member.raft !== "follower" && `Raft ${member.raft}`,
      ].filter(Boolean).join(" · "),
      tone: state === "stopped" || state === "failed"
        ? "down"
        : isOpen
        ? "primary"
        : !isUp || own.length > 0 || id === cluster.primary?.id
        ? "warning"
        : "ok",
      stream: from
        ? {
          from,
          label: `lag ${sizeText(behind).replace(" ", "\u00a0")}`,
          isLate: own.some(({ kind }) => kind === "lag"),
        }
        : null,
      router: routerOf(overview, member),
    };
  });
}

/**
 * @param {HistoryRecordJson} record
 * @param {number} step
 * @param {number} id
 * @returns {Pick<SceneNode, "role" | "state" | "tone">}
 */
function pastStateOf({ from, to, kind, sealed }, step, id) {
  if (step === 0 && id === from) {
    return { role: "Primary", state: "running", tone: "primary" };
  }
  if (step >= 3 && id === to) {
    return step === 5 ? { role: "Primary", state: "open", tone: "primary" } : {
      role: "Taking over",
      state: step === 3 ? "promoting" : "committing",
      tone: "warning",
    };
  }
  const isSealed = sealed.some((one) => one.id === id);
  if (id === from && (step === 1 || !isSealed)) {
    return kind === "switchover"
      ? { role: "Old primary", state: "shut down", tone: "warning" }
      : { role: "Old primary", state: "lost", tone: "down" };
  }
  if (!isSealed) {
    return { role: "Standby", state: "not waited for", tone: "warning" };
  }
  if (step === 0 || step >= 4) {
    return {
      role: "Standby",
      state: step === 0 ? "streaming" : "following",
      tone: "ok",
    };
  }
  return {
    role: "Standby",
    state: step === 1 ? "no upstream" : "sealed",
    tone: "warning",
  };
}

/**
 * The cluster at one step of a recorded change of primary. It shows only the members that the record names.
 *
 * @param {ClusterJson} cluster
 * @param {HistoryRecordJson} record
 * @param {number} step 0 for the time before, then the five phases.
 * @returns {SceneNode[]}
 */
export function pastScene(cluster, record, step) {
  const { from, to, sealed } = record;
  const ids = new Set(
    [from, to, ...sealed.map(({ id }) => id)].filter(Boolean),
  );
  const upstream = step === 0 ? from : step >= 4 ? to : 0;
  const primary = step === 4 ? 0 : upstream;
  return [...ids].sort((a, b) => a - b).map((id) => {
    const now = pastStateOf(record, step, id);
    const lsn = sealed.find((one) => one.id === id)?.lsn;
    return {
      ...now,
      id,
      name: nodeName(cluster, id),
      note: step >= 2 && lsn ? `WAL to ${lsn}` : "",
      stream: upstream && now.tone === "ok"
        ? { from: upstream, label: "WAL", isLate: false }
        : null,
      router: now.tone === "down" ? null : {
        label: primary ? "connects" : "holds",
        isWaiting: !primary,
        flows: primary ? [{ to: primary, kind: "writes" }] : [],
      },
    };
  });
}
