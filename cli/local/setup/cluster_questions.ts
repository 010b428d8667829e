/**
 * The questions that `pgraft init` asks only for the first node of a new cluster.
 *
 * @module
 */
import { ipBytes, splitCommaList } from "../../../base/mod.ts";
import type { SettingTexts } from "../../../server/platform/config/setting_texts.ts";
import { BACKUP_SETTINGS } from "../../../server/platform/config/sections/backup.ts";
import { POSTGRESQL_SETTINGS } from "../../../server/platform/config/sections/postgresql.ts";
import { CLUSTER_SETTINGS } from "../../../server/platform/config/settings.ts";
import { valueType } from "../../framework/value_types.ts";
import type { Prompt } from "./questions.ts";

/** Whether `text` is a network in CIDR notation, or `all`. */
function isNetwork(text: string): boolean {
  if (text === "all") return true;

  const [, host, prefixLength] = /^(.+)\/(\d+)$/.exec(text) ?? [];
  if (host === undefined) return false;
  const bytes = ipBytes(host);
  if (!bytes) return false;
  return Number(prefixLength) <= 8 * bytes.length;
}

/** The networks that may log in. */
export const NETWORKS_TYPE = valueType(
  "NETWORKS",
  "all, or networks such as 10.0.0.0/24,10.1.0.0/16",
  (text) => splitCommaList(text).every(isNetwork) ? text : null,
);

/** Whether the node only votes and has no PostgreSQL, so that the questions about the database do not apply. */
function isWitness(settings: SettingTexts): boolean {
  const managed = POSTGRESQL_SETTINGS.managed.type.parse(settings["postgresql.managed"] ?? "true");
  return managed.ok && !managed.value;
}

/** Prompts for each setting of a new cluster that `flags` lacks, and returns them together. */
export async function promptForClusterSettings(prompt: Prompt, flags: SettingTexts): Promise<SettingTexts> {
  const { name } = CLUSTER_SETTINGS;
  const { firstUser, firstDatabase } = POSTGRESQL_SETTINGS;
  const settings = { ...flags };
  settings["cluster.name"] ??= await prompt("Cluster name", name.type, name.default ?? "");
  if (isWitness(settings)) return settings;

  settings["postgresql.first_user"] ??= await prompt("Application user", firstUser.type, "app");
  const user = settings["postgresql.first_user"];
  settings["postgresql.first_database"] ??= await prompt("Application database", firstDatabase.type, user);

  if (settings["backup.repository"] === undefined) {
    const question = "Backup repository (shared directory or s3://BUCKET/PREFIX; leave empty to skip)";
    const repository = await prompt(question, BACKUP_SETTINGS.repository.type, "");
    if (repository !== "") settings["backup.repository"] = repository;
  }
  return settings;
}

/** Prompts for the networks that may log in, as a comma-separated list. */
export function promptForNetworks(prompt: Prompt): Promise<string> {
  return prompt("Networks allowed to connect (clients and nodes)", NETWORKS_TYPE, "all");
}
