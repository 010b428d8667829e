/**
 * The doctor's rules for versions of pgraft and PostgreSQL that differ between nodes, are unsafe, or are unsupported.
 *
 * @module
 */
import { nodeArgument } from "../../../../base/mod.ts";
import { endOfLifeWarning, syncRaceFixedIn } from "../../../../pg/instance/mod.ts";
import { commandsFor } from "../deployment_commands.ts";
import { type Facts, isUpgradePause, type MemberFacts } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";

export const VERSION_RULES: readonly Rule[] = [
  { check: "versions", member: checkVersions, cluster: checkEndOfLife },
];

function* checkVersions(
  { id, name, runs, version, postgresql_version: postgresVersion }: MemberFacts,
  facts: Facts,
): Drafts {
  const newestAgent = newestOf(facts, "version");
  if (version && version !== newestAgent) {
    yield {
      severity: "warning",
      code: "old_pgraft",
      title: `pgraft on ${name} is behind`,
      text: `It runs pgraft ${version}, and another member ${newestAgent}. Install that, then:`,
      command: commandsFor({ name, runs }).restart,
    };
  }
  if (!postgresVersion || isUpgradePause(facts) || id === facts.upgrade?.kept?.id) return;

  const newest = newestOf(facts, "postgresql_version");
  const fixedIn = syncRaceFixedIn(postgresVersion);
  if (fixedIn !== null) {
    yield {
      severity: "problem",
      code: "unsafe_postgresql",
      title: `PostgreSQL on ${name} has a known defect`,
      text:
        `PostgreSQL ${postgresVersion} can lose acknowledged commits at its start. Install ${fixedIn} or later, then:`,
      command: `pgraft ctl restart ${nodeArgument(id, name)}`,
    };
  } else if (postgresVersion !== newest) {
    yield {
      severity: "warning",
      code: "old_postgresql",
      title: `PostgreSQL on ${name} is behind`,
      text: `It runs PostgreSQL ${postgresVersion}, and another member ${newest}. Install that, then:`,
      command: `pgraft ctl restart ${nodeArgument(id, name)}`,
    };
  }
}

function* checkEndOfLife(facts: Facts): Drafts {
  const newest = newestOf(facts, "postgresql_version");
  const text = newest && endOfLifeWarning(parseInt(newest, 10));
  if (text) {
    yield {
      severity: "warning",
      code: "end_of_life",
      title: "PostgreSQL needs an upgrade",
      text,
      command: "pgraft ctl upgrade --help",
    };
  }
}

function newestOf({ members }: Facts, field: "version" | "postgresql_version"): string | undefined {
  const versions = members.flatMap((member) => member[field] ?? []);
  return versions.sort((a, b) => b.localeCompare(a, "en", { numeric: true }))[0];
}
