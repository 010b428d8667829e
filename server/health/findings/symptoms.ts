/**
 * Groups symptoms into findings. Each result of a rule is a symptom. One that no other explains becomes a finding, and
 * lists the symptoms that follow from it as its consequences.
 *
 * @module
 */
import { type FindingJson, SEVERITIES, type SymptomJson } from "../../status/finding_schemas.ts";
import { type Cause, type FindingDraft, WRITES_STOP } from "../rules/rule.ts";

/** A comparator that sorts by descending severity. */
export function worstFirst(a: Pick<FindingDraft, "severity">, b: Pick<FindingDraft, "severity">): number {
  return SEVERITIES.indexOf(a.severity) - SEVERITIES.indexOf(b.severity);
}

/**
 * Arranges the symptoms in trees, each below its first cause that is present, and returns one finding for each tree,
 * most severe first. A tree is flattened: if A causes B and B causes C, the finding is A with the consequences B and
 * C.
 *
 * @param causesOf Every symptom, with its possible causes in order of likelihood. Symptoms are compared by identity.
 */
export function groupByCause(causesOf: ReadonlyMap<SymptomJson, readonly Cause[]>): FindingJson[] {
  const symptoms = [...causesOf.keys()].sort(worstFirst);
  const parents = new Map<SymptomJson, SymptomJson>();
  const rootOf = (symptom: SymptomJson): SymptomJson => {
    const parent = parents.get(symptom);
    return parent ? rootOf(parent) : symptom;
  };
  const matching = ({ code, memberId }: Cause): SymptomJson[] =>
    symptoms.filter((symptom) => symptom.code === code && symptom.member_id === (memberId ?? null));

  // Go backwards, so that of two symptoms that explain each other, the first becomes the root.
  for (const symptom of symptoms.toReversed()) {
    const candidates = causesOf.get(symptom)?.flatMap(matching) ?? [];
    // A candidate in the symptom's own tree would close a cycle.
    const parent = candidates.find((candidate) => rootOf(candidate) !== symptom);
    if (parent) parents.set(symptom, parent);
  }

  const roots = symptoms.filter((symptom) => !parents.has(symptom));
  const consequences = Map.groupBy(symptoms.filter((symptom) => parents.has(symptom)), rootOf);
  return roots.map((root) => toFinding(root, consequences.get(root) ?? [])).sort(worstFirst);
}

/** Builds a finding that names its consequences, and has the highest severity among them and itself. */
function toFinding(root: SymptomJson, consequences: SymptomJson[]): FindingJson {
  const [worst = root] = [root, ...consequences].sort(worstFirst);
  const text = root.text + describeConsequences(consequences);
  const { is_expected, ...fields } = root;
  const finding = { ...fields, severity: worst.severity, text, consequences };

  // Planned work that causes an unplanned write outage counts as a fault. A join has no time limit, so the outage
  // could otherwise be shown as expected indefinitely.
  const isPlanned = is_expected && !consequences.some(isUnplannedOutage);
  return isPlanned ? { ...finding, is_expected: true } : finding;
}

function describeConsequences(consequences: readonly SymptomJson[]): string {
  const titles = consequences.map((symptom) =>
    isWriteOutage(symptom) ? `${symptom.title} (see ${symptom.command})` : symptom.title
  );
  return titles.length === 0 ? "" : `. Consequences: ${titles.join("; ")}`;
}

/** Returns a finding's text without the list of its consequences. */
export function ownTextOf({ text, consequences }: FindingJson): string {
  return text.replace(describeConsequences(consequences), "");
}

/** The findings and their consequences. */
export function symptomsOf(findings: readonly FindingJson[]): SymptomJson[] {
  return findings.flatMap((finding) => [finding, ...finding.consequences]);
}

/** Whether a symptom means that clients cannot write. */
export function isWriteOutage({ code }: SymptomJson): boolean {
  return code === "read_only" || WRITES_STOP.some((cause) => cause.code === code);
}

function isUnplannedOutage(symptom: SymptomJson): boolean {
  return isWriteOutage(symptom) && !symptom.is_expected;
}

/** Whether clients cannot write, for a reason other than a planned operation. */
export function stopsWrites(findings: readonly FindingJson[]): boolean {
  return symptomsOf(findings).some(isUnplannedOutage);
}
