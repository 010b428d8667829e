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

/** Quotes a word of a suggested command. Database users choose some of the names, and an operator pastes them. */
export function commandWord(text: string): string {
  return /^[\w./:=-]+$/.test(text)
    ? text
    : `'${text.replaceAll("'", "'\\''")}'`;
}

/** Formats a size for a finding. */
export function wholeMegabytes(bytes: number): string {
  return `${Math.round(bytes / 1024 ** 2)} MB`;
}
