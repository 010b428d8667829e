/**
 * What a health rule is: a pure generator that reads `Facts` and yields a draft for each thing that is wrong.
 *
 * One fault should produce one finding. A draft therefore lists the findings that would explain it, and if one of them
 * is present, the draft becomes its consequence. List only certain causes, or one fault will hide another.
 *
 * @module
 */
import type { FindingCode, FindingJson } from "../../status/finding_schemas.ts";
import type { Facts, MemberFacts } from "./facts.ts";

/** A finding as a rule yields it. findings/findings.ts adds the node, the check and the start time. */
export interface FindingDraft {
  /**
   * - `problem`: causes harm now, or at the next failure.
   * - `warning`: will cause harm later, or may be intended.
   * - `notice`: needs no action.
   */
  readonly severity: FindingJson["severity"];
  readonly code: FindingCode;
  /**
   * Names what the finding is about, if that is not tied to the node that reports it. A subscription, for example,
   * moves with the primary. The same code and subject on another node are then the same condition.
   */
  readonly subject?: string;
  /** A clause that can follow "Writable, but". */
  readonly title: string;
  /** The cause and its effect, without a final period. */
  readonly text: string;
  /** A shell command that fixes or diagnoses it. */
  readonly command: string;
  /** The findings that would explain this one, most likely first. */
  readonly causes?: readonly Cause[];
  /** When it began. The default is when this node first saw it. */
  readonly since_ms?: number;
  /** Set if it is expected and transient. planned_work.ts decides this for most findings. */
  readonly is_expected?: true;
}

/** Refers to another finding. */
export interface Cause {
  readonly code: FindingCode;
  /** Absent for a finding about the whole cluster. */
  readonly memberId?: number;
}

/** The findings that say that the cluster does not accept writes. */
export const WRITES_STOP: readonly Cause[] = [{ code: "no_quorum" }, { code: "not_writable" }];

export type Drafts = Iterable<FindingDraft>;

/**
 * The doctor's checks in display order. Each names the input that must be complete before it may report "ok":
 *
 * - `state`: the replicated state, which is current only with a quorum.
 * - `machines`: a response from every node.
 * - `databases`: a response from every node, without a failed query.
 * - `clocks`: a clock comparison between every two nodes.
 * - `risks`: a scan of every database for what would end sessions in a switchover.
 */
export const CHECKS = {
  nodes: "state",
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

/** A health rule. It may examine the cluster as a whole, each member, or both. */
export interface Rule {
  /** The section of `pgraft ctl health doctor` that lists the rule's findings. */
  readonly check: keyof typeof CHECKS;
  /** Called once per evaluation. Its findings are attributed to no node. */
  cluster?(facts: Facts): Drafts;
  /** Called for each node, to which the findings are attributed. */
  member?(member: MemberFacts, facts: Facts): Drafts;
}
