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

function* checkVersions(member: MemberFacts, facts: Facts): Drafts {
  yield* checkPgraftVersion(member, facts);
  yield* checkPostgresVersion(member, facts);
}

function* checkPgraftVersion({ name, runs, version }: MemberFacts, facts: Facts): Drafts {
  const newest = newestOf(facts, "version");
  if (version && version !== newest) {
    yield {
      severity: "warning",
      code: "old_pgraft",
      title: `pgraft on ${name} is outdated`,
      text: `${name} runs pgraft ${version}, but another node runs ${newest}. Install that version and restart pgraft`,
      command: commandsFor({ name, runs }).restart,
    };
  }
}

function* checkPostgresVersion(member: MemberFacts, facts: Facts): Drafts {
  const { id, name } = member;
  const postgresVersion = member.postgresql_version;
  if (!postgresVersion) return;

  // Versions differ on purpose during a major upgrade, and on the member that keeps the old one until it is finished.
  const keepsOldVersion = id === facts.upgrade?.kept?.id;
  if (isUpgradePause(facts) || keepsOldVersion) return;

  const newest = newestOf(facts, "postgresql_version");
  const fixedIn = syncRaceFixedIn(postgresVersion);
  // A release that can lose commits is reported first, even if all members run it.
  if (fixedIn !== null) {
    yield {
      severity: "problem",
      code: "unsafe_postgresql",
      title: `PostgreSQL on ${name} has a known data loss bug`,
      text:
        `PostgreSQL ${postgresVersion} can lose acknowledged commits during startup. Install ${fixedIn} or later and restart PostgreSQL`,
      command: `pgraft ctl restart ${nodeArgument(id, name)}`,
    };
  } else if (postgresVersion !== newest) {
    yield {
      severity: "warning",
      code: "old_postgresql",
      title: `PostgreSQL on ${name} is outdated`,
      text:
        `${name} runs PostgreSQL ${postgresVersion}, but another node runs ${newest}. Install that version and restart PostgreSQL`,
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
      title: "PostgreSQL version has reached end of life",
      text,
      command: "pgraft ctl upgrade --help",
    };
  }
}

/** The highest version that any member reports. Digits compare as numbers, so 17.10 is newer than 17.9. */
function newestOf({ members }: Facts, field: "version" | "postgresql_version"): string | undefined {
  const versions = members.map((member) => member[field]).filter((version) => typeof version === "string");
  return versions.sort((a, b) => b.localeCompare(a, "en", { numeric: true }))[0];
}
