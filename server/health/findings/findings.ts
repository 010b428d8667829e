import {
  type ClusterJson,
  type FindingJson,
  isMemberSilent,
  type MemberJson,
  SEVERITIES,
  type SymptomJson,
} from "../../ha/schemas.ts";
import type { Examination } from "../measure/facts.ts";
import { DOCTOR_RULES } from "../rules/doctor_rules.ts";
import { type Facts, isServing, type MemberFacts } from "../rules/facts.ts";
import { CHECKS, type Draft, WRITES_STOP } from "../rules/rule.ts";
import { STATUS_RULES } from "../rules/status_rules.ts";
import { isCausedByWork } from "../rules/work.ts";
import type { DoctorJson } from "../schemas.ts";
import type { ClusterView } from "../status.ts";

/** A hundred abandoned slots must not make a hundred findings. The doctor lists them all. */
const MAX_PER_RULE_AND_MEMBER = 5;
/** A finding that comes back within this time is the same. Measurements are missing during a failover, for example. */
const SAME_FINDING_MS = 15_000;

/** Joins a member's current state with its last measurements, without those that the state has overtaken. */
export function withMeasurements(member: MemberFacts, measured: Partial<Examination> = {}): MemberFacts {
  if (isMemberSilent(member)) return { ...member, failure: measured.failure ?? null };
  return { ...member, ...measured, ...!isServing(member) && { server: null, locks: null } };
}

export function worstFirst(a: Pick<Draft, "severity">, b: Pick<Draft, "severity">): number {
  return SEVERITIES.indexOf(a.severity) - SEVERITIES.indexOf(b.severity);
}

/** Makes one finding of each symptom that no other explains, with all that follows from it, directly or not. */
function groupByCause(causesOf: ReadonlyMap<SymptomJson, Draft["causes"]>): FindingJson[] {
  const symptoms = [...causesOf.keys()].sort(worstFirst);
  const parents = new Map<SymptomJson, SymptomJson>();
  const rootOf = (symptom: SymptomJson): SymptomJson => {
    const parent = parents.get(symptom);
    return parent ? rootOf(parent) : symptom;
  };
  // From the last, so that of two that explain each other the first remains.
  for (const symptom of symptoms.toReversed()) {
    const cause = causesOf.get(symptom)
      ?.flatMap(([code, id = null]) => symptoms.filter((one) => one.code === code && one.member_id === id))
      .find((one) => rootOf(one) !== symptom);
    if (cause) parents.set(symptom, cause);
  }
  return symptoms.filter((one) => !parents.has(one)).map((root) => {
    const consequences = symptoms.filter((one) => one !== root && rootOf(one) === root);
    const [{ severity } = root] = [root, ...consequences].sort(worstFirst);
    const titles = consequences.map((one) => isStop(one) ? `${one.title} (see ${one.command})` : one.title);
    const text = titles.length === 0 ? root.text : `${root.text}. Consequences: ${titles.join("; ")}`;
    const { is_work: isWork, ...rest } = root;
    // A join has no time limit, so it does not excuse a stop of writes.
    const isExcused = isWork && !consequences.some(isUnplannedStop);
    return { ...rest, ...isExcused && { is_work: true }, severity, text, consequences };
  }).sort(worstFirst);
}

/** The findings and their consequences. */
export function symptomsOf(findings: readonly FindingJson[]): SymptomJson[] {
  return findings.flatMap((one) => [one, ...one.consequences]);
}

export function isStop({ code }: SymptomJson): boolean {
  return code === "read_only" || WRITES_STOP.some(([stop]) => stop === code);
}

function isUnplannedStop(symptom: SymptomJson): boolean {
  return isStop(symptom) && !symptom.is_work;
}

/** Whether writes have stopped, for another reason than work that is on time. */
export function stopsWrites(findings: readonly FindingJson[]): boolean {
  return symptomsOf(findings).some(isUnplannedStop);
}

/** Adds the findings to a view. The agents write in spite of a read-only default, so only a finding knows of it. */
export function withFindings(view: ClusterView, findings: FindingJson[]): ClusterJson {
  const readOnly = symptomsOf(findings).find(({ code }) => code === "read_only");
  if (!readOnly || !view.service?.writable) return { ...view, findings };
  const text = `Reads work on ${readOnly.member}, but writes are refused`;
  return { ...view, service: { code: "read_only", writable: false, spare_nodes: 0, text }, findings };
}

/** Applies the rules, and remembers since when each finding holds. */
export class Findings {
  readonly #seen = new Map<string, { firstMs: number; lastMs: number }>();

  /** What is wrong or worth knowing, the worst first. */
  of(facts: Facts): FindingJson[] {
    const { nowMs, isDoctor } = facts;
    for (const [key, { lastMs }] of this.#seen) {
      if (Math.abs(nowMs - lastMs) > SAME_FINDING_MS) this.#seen.delete(key);
    }
    const found = new Map<SymptomJson, Draft["causes"]>();
    for (const { check, cluster, member } of isDoctor ? [...STATUS_RULES, ...DOCTOR_RULES] : STATUS_RULES) {
      const add = ({ causes, ...draft }: Draft, about?: MemberJson): void => {
        const { id = null, name = null } = about ?? {};
        const key = `${draft.code} ${id} ${draft.severity}`;
        const firstMs = this.#seen.get(key)?.firstMs ?? nowMs;
        this.#seen.set(key, { firstMs, lastMs: nowMs });
        const isWork = facts.work && isCausedByWork(facts.work, facts.members, draft.code, about);
        found.set(
          { since_ms: firstMs, ...draft, ...isWork && { is_work: true }, check, member_id: id, member: name },
          causes,
        );
      };
      for (const draft of cluster?.(facts) ?? []) add(draft);
      for (const one of facts.members) {
        const drafts = [...member?.(one, facts) ?? []].sort(worstFirst);
        for (const draft of isDoctor ? drafts : drafts.slice(0, MAX_PER_RULE_AND_MEMBER)) add(draft, one);
      }
    }
    return groupByCause(found);
  }

  /** The findings by check. A check is not "ok" unless every member gave the facts that it needs. */
  byCheck(facts: Facts): DoctorJson {
    const { members, risks } = facts;
    const machines = members.every(({ links }) => links);
    const isComplete = {
      state: facts.has_quorum,
      machines,
      risks: risks?.unexamined.length === 0 && risks.next === null,
      databases: machines && members.every(({ failure }) => !failure),
      clocks: members.every(({ links }) => links?.every(({ port, clock }) => port !== "Raft" || clock)),
    };
    const all = this.of(facts);
    return {
      checks: Object.entries(CHECKS).map(([name, needs]) => {
        const findings = all.filter(({ check }) => check === name);
        // A consequence is listed under its cause, and still fails its own check.
        const { severity = "notice" } = symptomsOf(all).filter(({ check }) => check === name).sort(worstFirst)[0] ?? {};
        const status = severity !== "notice" ? severity : isComplete[needs] ? "ok" : "incomplete";
        return { name, status, findings };
      }),
    };
  }
}
