/**
 * What the rules share that say what is wrong with a cluster. `ctl status`, `health` and `doctor`, the page, SQL,
 * the metrics and the alerts only render their findings. To add a finding, add a rule to status_rules.ts or
 * doctor_rules.ts, and a case to findings_test.ts.
 *
 * One cause gives one finding: a rule names the findings that would explain its own, and if one of them holds, its own
 * becomes a consequence of that. Name only what explains it for certain, or a fault hides behind another.
 *
 * @module
 */
import type { FindingJson } from "../../ha/schemas.ts";
import type { Facts, MemberFacts } from "./facts.ts";

/** A finding as a rule makes it. Most rules do not know when it began. */
export type Draft = Pick<FindingJson, "severity" | "code" | "title" | "text" | "command"> & {
  readonly since_ms?: number;
  readonly is_work?: true;
  /** The findings that would explain it, the likeliest first. */
  readonly causes: readonly Cause[];
};

/** A finding's code, and its member's ID unless it is about the whole cluster. */
export type Cause = readonly [code: string, id?: number];

export const WRITES_STOP: readonly Cause[] = [["no_majority"], ["not_writable"]];

export type Drafts = Iterable<Draft>;

/** The doctor's checks in their order, and the facts that each needs from every member before it may say "ok". */
export const CHECKS = {
  members: "state",
  reachability: "machines",
  versions: "machines",
  disks: "machines",
  clocks: "clocks",
  limits: "databases",
  hba: "state",
  certificates: "machines",
  slots: "databases",
  settings: "machines",
  database: "databases",
  sessions: "risks",
  changes: "state",
  backups: "state",
} as const;

export interface Rule {
  readonly check: keyof typeof CHECKS;
  cluster?(facts: Facts): Drafts;
  member?(member: MemberFacts, facts: Facts): Drafts;
}

export function drafter(
  severity: Draft["severity"],
): (code: string, title: string, text: string, command: string, causes?: readonly Cause[]) => Draft {
  return (code, title, text, command, causes = []) => ({ severity, code, title, text, command, causes });
}

/** Does harm now, or at the next failure. */
export const problem = drafter("problem");
/** Will do harm later, or may be intended. */
export const warning = drafter("warning");
/** Asks for nothing. */
export const notice = drafter("notice");
