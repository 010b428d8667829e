/**
 * Health rules for backups. pg/backup detects the problems; these rules add the advice and the causes.
 *
 * @module
 */
import type { BackupProblem } from "../../../../pg/backup/archive/mod.ts";
import type { Facts } from "../facts.ts";
import { type Drafts, type FindingDraft, type Rule, WRITES_STOP } from "../rule.ts";

const BACKUP_LIST = "pgraft ctl backup list";

export const BACKUP_RULES: readonly Rule[] = [
  { check: "backups", cluster: checkBackupProblems },
  { check: "backups", cluster: checkBackupJob },
];

function* checkBackupProblems(facts: Facts): Drafts {
  for (const problem of facts.backupProblems) yield problemDraft(problem, facts);
}

function problemDraft({ severity, code, title, text }: BackupProblem, { primary, nameOf }: Facts): FindingDraft {
  const draft = { severity, code, title, text, command: BACKUP_LIST };
  switch (code) {
    case "backup_repository":
      return { ...draft, command: "pgraft ctl backup setup REPOSITORY" };
    case "backup_copy_damaged":
    case "backup_test_failed":
    case "backup_test_overdue":
    case "backup_untested":
      return { ...draft, command: "pgraft ctl backup verify" };
    case "backup_behind":
      // The archive cannot advance while the cluster accepts no writes.
      return { ...draft, causes: WRITES_STOP };
    case "backup_upload":
      if (!primary) return draft;
      return {
        ...draft,
        text: `${text}. ${nameOf(primary.id)} uploads the WAL, and the nodes retain it on disk in the meantime`,
      };
    default:
      return draft;
  }
}

function* checkBackupJob({ backupJob }: Facts): Drafts {
  if (backupJob === null) return;
  yield {
    severity: "notice",
    code: "backup_job",
    title: backupJob.kind === "test" ? "a test restore is in progress" : "a backup is in progress",
    text: backupJob.text || "Waiting for a node to start the job",
    command: BACKUP_LIST,
  };
}
