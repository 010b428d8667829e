import { formatRoundedBytes } from "../../base/mod.ts";
import type { MemberJson } from "../schemas/mod.ts";
import {
  bytesBehind,
  type FoundTrouble,
  isMemberSilent,
  type Situation,
} from "./situation.ts";

/** A standby lags if it is one WAL segment behind, or this long. */
const MAX_LAG_BYTES = 16 * 1024 ** 2;
const MAX_LAG_MS = 10_000;

type MemberRule = (
  member: MemberJson,
  situation: Situation,
) => Omit<FoundTrouble, "member_id"> | null;

/** Without a majority, one trouble names all missing nodes. */
const down: MemberRule = (member, { cluster }) => {
  const { id, name, state, trouble, maintenance } = member;
  if (cluster.service?.code === "no_majority") return null;
  if (isMemberSilent(member)) {
    return {
      kind: "node",
      severity: "problem",
      title: `pgraft on ${name} does not answer`,
      text: "Check its machine and its network, and start pgraft there",
      command: "systemctl start pgraft",
    };
  }
  const isServing = state === "running" || state === "streaming";
  if (isServing ? !trouble : cluster.primary === null && !trouble) return null;
  const isOnItsWay = ["starting", "rewinding", "cloning", "sealed"].includes(
    state,
  );
  return {
    kind: "postgresql",
    severity: isOnItsWay || maintenance ? "warning" : "problem",
    title: isServing
      ? `the server of ${name} is in trouble`
      : `the server of ${name} ${state === "failed" ? "has" : "is"} ${state}`,
    text: trouble ?? "It is no copy to count on until it streams",
    command: `pgraft ctl logs ${id} --postgresql`,
  };
};

const lagging: MemberRule = (member, { vitals }) => {
  const { id, name, upstream_id: upstream } = member;
  const bytes = bytesBehind(member) ?? 0;
  const lagMs = vitals.get(upstream ?? 0)?.load?.standbys
    .find((one) => one.id === id)?.replayMs ?? 0;
  if (bytes < MAX_LAG_BYTES && (bytes === 0 || lagMs < MAX_LAG_MS)) return null;
  const time = lagMs < 1000 ? "" : ` and ${Math.round(lagMs / 1000)} s`;
  const cause = (member.replay_lag_bytes ?? 0) > (member.lag_bytes ?? 0)
    ? "It has the WAL, but does not replay it fast enough: look for a long query, a paused replay or a slow disk there"
    : "The WAL does not arrive fast enough: check its network and its disk";
  return {
    kind: "lag",
    severity: "warning",
    title: `the standby ${name} lags`,
    text: `It is ${
      formatRoundedBytes(bytes)
    }${time} behind, so reads there give old data. ${cause}`,
    command: `pgraft ctl top ${id}`,
  };
};

const blocked: MemberRule = ({ id, name }, { vitals }) => {
  const { load, facts } = vitals.get(id) ?? {};
  if (!load?.locks || !facts) return null;
  const { sessions, longestMs, database, holder, holderState } = load.locks;
  const who = holder
    ? `Session ${holder} holds the lock, and is ${
      holderState ?? "running"
    }. Terminating it rolls its transaction back`
    : "A prepared transaction or the replay holds the lock";
  const waits = sessions === 1
    ? "One session waits"
    : `${sessions} sessions wait`;
  return {
    kind: "locks",
    severity: "warning",
    title: `statements on ${name} are blocked by a lock`,
    text: `${waits}${database ? ` in the database ${database}` : ""}. ${who}`,
    command: holder
      ? `pgraft ctl terminate ${id} ${holder}`
      : `pgraft ctl top ${id}`,
    since_ms: facts.nowMs - longestMs,
  };
};

const unmeasured: MemberRule = ({ id, name }, situation) => {
  const why = situation.unmeasured.get(id);
  if (!why) return null;
  return {
    kind: "unmeasured",
    severity: "warning",
    title: `the state of ${name} is unknown`,
    text:
      `It can't be measured, so a full disk or a lock there may not be shown. ${why}`,
    command: `pgraft ctl top ${id}`,
  };
};

const refusing: MemberRule = ({ name, config }) =>
  config?.fault
    ? {
      kind: "config",
      severity: "problem",
      title: `the server of ${name} refuses the configuration`,
      text: config.fault,
      command: "pgraft ctl config history",
    }
    : null;

const inMaintenance: MemberRule = ({ id, name, maintenance }) =>
  maintenance
    ? {
      kind: "maintenance",
      severity: "notice",
      title: `maintenance is on for ${name}`,
      text: "It gets no clients, and is never promoted",
      command: `pgraft ctl maintenance ${id} off`,
    }
    : null;

/** What is wrong with single members. */
export function memberTroubles(situation: Situation): FoundTrouble[] {
  return [down, unmeasured, refusing, blocked, lagging, inMaintenance].flatMap((
    rule,
  ) =>
    situation.cluster.members.flatMap((member) => {
      const found = rule(member, situation);
      return found ? [{ ...found, member_id: member.id }] : [];
    })
  );
}
