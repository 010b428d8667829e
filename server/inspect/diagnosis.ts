import type { DiagnosisJson } from "../schemas/mod.ts";

/** The findings of a rule. */
export type Diagnoses = Iterable<DiagnosisJson>;

/** A finding that will do harm later, or may be intended. */
export function doctorWarning(
  member: string | null,
  text: string,
  command: string,
): DiagnosisJson {
  return { severity: "warning", member, text, command };
}

/** A finding that does harm now, or at the next failure. */
export function doctorProblem(
  member: string | null,
  text: string,
  command: string,
): DiagnosisJson {
  return { severity: "problem", member, text, command };
}

/** Formats a size for a finding. */
export function wholeMegabytes(bytes: number): string {
  return `${Math.round(bytes / 1024 ** 2)} MB`;
}
