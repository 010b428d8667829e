/**
 * Evaluates the health rules, for the cluster's status and for the doctor. symptoms.ts groups their results by cause.
 *
 * @module
 */
import type { FindingJson, SymptomJson } from "../../status/finding_schemas.ts";
import { type ClusterJson, isNodeUnreachable, type MemberJson } from "../../status/schemas.ts";
import type { Examination } from "../measure/facts.ts";
import { DOCTOR_RULES } from "../rules/doctor/mod.ts";
import { type Facts, isServing, type MemberFacts } from "../rules/facts.ts";
import { isCausedByWork } from "../rules/planned_work.ts";
import { type Cause, CHECKS, type FindingDraft, type Rule } from "../rules/rule.ts";
import { STATUS_RULES } from "../rules/status/mod.ts";
import type { DoctorJson } from "../schemas.ts";
import type { ClusterView } from "../status.ts";
import { groupByCause, symptomsOf, worstFirst } from "./symptoms.ts";

/** Keeps the status short if there are, say, a hundred abandoned slots. The doctor lists all findings. */
const MAX_PER_RULE_AND_MEMBER = 5;
/** A finding that reappears within this time keeps its start time. A failover, for example, interrupts measurements. */
const SAME_FINDING_MS = 15_000;
/** A number in a title, as opposed to the digits in a name. */
const FIGURE = /\b\d+\b/g;

/** Combines a node's current state with its last measurements, and drops those that the state shows to be outdated. */
export function withMeasurements(member: MemberFacts, measured: Partial<Examination> = {}): MemberFacts {
  if (isNodeUnreachable(member)) return { ...member, failure: measured.failure ?? null };
  if (!isServing(member)) return { ...member, ...measured, server: null, locks: null };
  return { ...member, ...measured };
}

/**
 * Adds the findings to a view. It also corrects the service status if `default_transaction_read_only` is on: the
 * agents' write probes override that setting, so only a finding detects it.
 */
export function withFindings(view: ClusterView, findings: FindingJson[]): ClusterJson {
  const readOnly = symptomsOf(findings).find(({ code }) => code === "read_only");
  if (!readOnly || !view.service?.writable) return { ...view, findings };

  const text = `The primary ${readOnly.member} is read-only and rejects writes`;
  return { ...view, service: { code: "read_only", writable: false, spare_nodes: 0, text }, findings };
}

/** Evaluates the rules, and remembers when each symptom was first seen. */
export class Findings {
  /** Keyed by code, node, severity and title. */
  readonly #seen = new Map<string, { firstMs: number; lastMs: number }>();

  /** Returns the current findings, most severe first. */
  of(facts: Facts): FindingJson[] {
    this.#forgetResolved(facts.nowMs);

    const rules = facts.doctor ? [...STATUS_RULES, ...DOCTOR_RULES] : STATUS_RULES;
    const maxPerMember = facts.doctor ? Infinity : MAX_PER_RULE_AND_MEMBER;
    const causesOf = new Map<SymptomJson, readonly Cause[]>();
    for (const rule of rules) {
      for (const { causes = [], ...draft } of rule.cluster?.(facts) ?? []) {
        causesOf.set(this.#toSymptom(draft, rule, facts), causes);
      }
      for (const member of facts.members) {
        const drafts = Array.from(rule.member?.(member, facts) ?? []).sort(worstFirst);
        for (const { causes = [], ...draft } of drafts.slice(0, maxPerMember)) {
          causesOf.set(this.#toSymptom(draft, rule, facts, member), causes);
        }
      }
    }
    return groupByCause(causesOf);
  }

  /** Groups the findings by the doctor's checks. A check is "ok" only if all the input that it needs was collected. */
  byCheck(facts: Facts): DoctorJson {
    const isComplete = completenessOf(facts);
    const allFindings = this.of(facts);
    const symptoms = symptomsOf(allFindings).sort(worstFirst);
    const checks = Object.entries(CHECKS).map(([name, input]): DoctorJson["checks"][number] => {
      const findings = allFindings.filter(({ check }) => check === name);
      // A consequence is listed under its cause, but still fails its own check.
      const worst = symptoms.find(({ check }) => check === name);
      if (worst && worst.severity !== "notice") return { name, status: worst.severity, findings };
      return { name, status: isComplete[input] ? "ok" : "incomplete", findings };
    });
    return { checks };
  }

  /** Forgets the symptoms that were not seen recently. The wall clock may have jumped in either direction. */
  #forgetResolved(nowMs: number): void {
    for (const [key, { lastMs }] of this.#seen) {
      if (Math.abs(nowMs - lastMs) > SAME_FINDING_MS) this.#seen.delete(key);
    }
  }

  /** Completes a draft, and records that it was seen now. */
  #toSymptom(draft: Omit<FindingDraft, "causes">, { check }: Rule, facts: Facts, member?: MemberJson): SymptomJson {
    const { nowMs, work, members } = facts;
    const memberId = member?.id ?? null;
    // One code can stand for different conditions, which the title tells apart. The figures in it may change.
    const key = `${draft.code} ${memberId} ${draft.severity} ${draft.title.replaceAll(FIGURE, "")}`;
    const firstMs = this.#seen.get(key)?.firstMs ?? nowMs;
    this.#seen.set(key, { firstMs, lastMs: nowMs });

    // `since_ms` precedes the draft's fields, so that a rule which knows the real start time overrides it.
    const symptom = { since_ms: firstMs, ...draft, check, member_id: memberId, member: member?.name ?? null };
    return isCausedByWork(work, members, draft.code, member) ? { ...symptom, is_expected: true } : symptom;
  }
}

/** For each kind of input that a check may need, whether the doctor has collected all of it. */
function completenessOf(facts: Facts): Record<typeof CHECKS[keyof typeof CHECKS], boolean> {
  const { members } = facts;
  const risks = facts.doctor?.risks;
  // Every response to the doctor includes `links`.
  const allResponded = members.every(({ links }) => links);
  // Clocks are compared only on the Raft connections.
  const raftLinks = members.flatMap(({ links }) => links ?? []).filter(({ port }) => port === "Raft");
  return {
    state: facts.has_quorum,
    machines: allResponded,
    // The scan of the databases skipped none, and reached the last one.
    risks: risks?.unchecked.length === 0 && risks.next_database === null,
    databases: allResponded && members.every(({ failure }) => !failure),
    clocks: allResponded && raftLinks.every(({ clock }) => clock),
  };
}
