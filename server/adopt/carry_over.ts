/**
 * Translates the source server's parameters and pg_hba rules into settings of the new cluster.
 *
 * The source is the existing PostgreSQL server that `pgraft adopt` takes over.
 *
 * @module
 */
import { EVERYBODY_MAP } from "../../pg/instance/mod.ts";
import { type Imported, importHba, importParameters } from "../compat/import.ts";
import type { SettingTexts } from "../platform/config/setting_texts.ts";
import type { AdoptedServerFacts, Source } from "./messages.ts";

const ARCHIVING = /^archive_(?:mode|command|library)$/;
/** Files of the source's machine that pgraft does not distribute. */
const TLS_FILES = ["ssl_dh_params_file", "ssl_crl_file", "ssl_crl_dir"];

/** Whether the command line has pg_hba rules, which then replace all of the server's. */
export function overridesHba(overrides: SettingTexts): boolean {
  return Object.keys(overrides).some((name) => name.startsWith("postgresql.hba."));
}

interface SuperuserRule {
  readonly text: string;
  /** The method and its options. Null if the rule may not apply: it names a group, a pattern or specific databases. */
  readonly method: string | null;
}

/**
 * Finds the first rule that can match the superuser on the Unix socket, or null if none can. PostgreSQL uses the first
 * matching rule and pgraft puts its own on top, so this is the rule that the adoption will shadow.
 */
export function findSuperuserRule({ hba, superuser }: AdoptedServerFacts): SuperuserRule | null {
  for (const rule of Object.values(importHba(hba, "").settings)) {
    const text = rule.replaceAll('"', "");
    const [type, database, users = "", ...method] = text.split(" ");
    if (type !== "local" || database === "replication") continue;

    const namesSuperuser = users.split(",").some((user) => user === "all" || user === superuser);
    // `+name` matches the members of a role, and `/…` is a regular expression. Either may include the superuser.
    const hasGroupOrPattern = /(?:^|,)[+/]/.test(users);
    if (namesSuperuser && database === "all") return { text, method: method.join(" ") };
    if (namesSuperuser || hasGroupOrPattern) return { text, method: null };
  }
  return null;
}

function isDroppedParameter(source: Source["kind"], name: string): boolean {
  // A single primary never runs this command, but the new standbys would, and would delete from its archive.
  if (name === "archive_cleanup_command") return source !== "patroni";
  // Replicas of a remote source must not write into its archive, and do not have the files of its machine.
  if (source === "remote") return ARCHIVING.test(name) || TLS_FILES.includes(name);
  return false;
}

/** Returns the settings for the server's parameters, except those that would be wrong in the new cluster. */
export function carryParameters(source: Source["kind"], server: AdoptedServerFacts): SettingTexts {
  const parameters = { ...server.parameters };
  // PostgreSQL accepts the level in any case, but pgraft only in lower case.
  if (parameters["wal_level"]) parameters["wal_level"] = parameters["wal_level"].toLowerCase();
  const carried = Object.entries(parameters).filter(([name]) => !isDroppedParameter(source, name));
  return importParameters(carried).settings;
}

/** Translates the server's pg_hba and pg_ident rules. Each note names a rule that cannot be carried over. */
export function carryRules(server: AdoptedServerFacts, overrides: SettingTexts): Imported {
  if (overridesHba(overrides)) return { settings: {}, notes: [] };
  const { settings, notes } = importHba(server.hba, server.ident);
  if (findSuperuserRule(server)?.method !== "trust") return { settings, notes };

  // pgraft's rule shadows the trust rule, so keep its effect by mapping every OS user to the superuser.
  return { settings: { ...settings, "postgresql.hba.trusted": `${EVERYBODY_MAP}"${server.superuser}"` }, notes };
}
