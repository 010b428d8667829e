import {
  CLUSTER_SETTING_NAMES,
  HBA_ORDER,
  HBA_PREFIX,
  hbaAsSettings,
} from "../../server/config/mod.ts";
import {
  CONFIG_CHANGED_RESPONSE,
  CONFIG_RESPONSE,
  type ConfigChangeJson,
  type ConfigJson,
} from "../../server/schemas/mod.ts";
import { EXIT } from "../exit_codes.ts";
import { escapeLine } from "../style.ts";
import { mayProceed } from "./confirmation.ts";
import { type CtlSession, printNote, printSuccess } from "./session.ts";

/** Reads a version of the configuration; null for the current one. */
export function fetchConfig(
  session: CtlSession,
  version: number | null,
): Promise<ConfigJson> {
  const query = version === null ? "" : `?version=${version}`;
  return session.client.get(CONFIG_RESPONSE, `/v1/config${query}`);
}

/** Printed for a value that the node reveals only to administrators. */
export const HIDDEN_VALUE = "(only administrators see it)";

/** Lists the cluster settings, then PostgreSQL's parameters. */
export function settingsAt(config: ConfigJson): [string, string][] {
  return [
    config.cluster,
    config.parameters,
    hbaAsSettings(config.hba ?? []),
  ].flatMap((some) => Object.entries(some)).map((
    [name, text],
  ) => [name, text ?? HIDDEN_VALUE]);
}

/** Whether a name is a setting of the cluster, not one of PostgreSQL's. */
export function isClusterSetting(name: string): boolean {
  return CLUSTER_SETTING_NAMES.includes(name);
}

/** Returns the user name that the configuration history records as the author. */
export function currentAuthor({ io }: CtlSession): string {
  return io.env["USER"] ?? io.env["LOGNAME"] ?? "";
}

/** Sends a change, which fails if another came first, and prints what it did. */
export async function submitConfigChange(
  session: CtlSession,
  path: string,
  body: object,
  by: {
    readonly comment: string | null;
    readonly expect: number | null;
    readonly dryRun?: boolean;
  },
): Promise<number> {
  const { version: before } = await fetchConfig(session, null);
  const answer = await session.client.call(CONFIG_CHANGED_RESPONSE, {
    method: "POST",
    path,
    body: {
      ...body,
      author: currentAuthor(session),
      comment: by.comment ?? "",
      expected_version: by.expect ?? before,
      ...by.dryRun && { dry_run: true },
    },
    isIdempotent: by.dryRun === true,
    isLocal: by.dryRun === true,
    checkCommand: "pgraft ctl config history",
  });
  const lines = answer.changes.map(formatConfigChange);
  if (lines.length === 0) {
    await printSuccess(
      session,
      answer,
      "Nothing differs from what is in force",
    );
    return EXIT.ok;
  }
  if (by.dryRun) {
    const restarts = (answer.needs_restart ?? []).map((name) =>
      `${name} takes effect after a restart.`
    );
    await mayProceed(session, { yes: false, dryRun: true }, [
      ...lines,
      ...restarts,
    ]);
    return EXIT.ok;
  }
  const text = [
    `Version ${answer.version} is in force`,
    ...lines,
  ];
  await printSuccess(session, answer, text.join("\n"));
  if (
    answer.changes.every(({ name }) =>
      name.startsWith(HBA_PREFIX) || name === HBA_ORDER ||
      isClusterSetting(name)
    )
  ) return EXIT.ok;
  await printNote(
    session,
    "pgraft ctl config show lists the nodes that need a restart; pgraft ctl restart --pending restarts them",
  );
  return EXIT.ok;
}

/** Formats one line of a diff. */
export function formatConfigChange(
  { name, from = null, to = null }: ConfigChangeJson,
): string {
  if (from === null && to === null) {
    return escapeLine(`~ ${name} ${HIDDEN_VALUE}`);
  }
  if (to === null) return escapeLine(`- ${name} = ${from}`);
  if (from === null) return escapeLine(`+ ${name} = ${to}`);
  return escapeLine(`~ ${name} = ${to} (was ${from})`);
}

/** Sorts assignments into the fields of `POST /v1/config`. */
export function configChangeBody(
  given: readonly [string, string | null][],
): object {
  const body: {
    parameters: Record<string, string | null>;
    cluster: Record<string, string>;
    hba?: Record<string, string | null>;
    hba_order?: string[];
  } = { parameters: {}, cluster: {} };
  for (const [name, text] of given) {
    if (name.startsWith(HBA_PREFIX)) {
      body.hba = { ...body.hba, [name.slice(HBA_PREFIX.length)]: text };
    } else if (text !== null && name === HBA_ORDER) {
      body.hba_order = text.split(",").map((one) => one.trim());
    } else if (text !== null && isClusterSetting(name)) {
      body.cluster[name] = text;
    } else body.parameters[name] = text;
  }
  return body;
}

/** Lists what differs between two sets of settings. */
export function diffSettings(
  before: ReadonlyMap<string, string>,
  after: ReadonlyMap<string, string>,
): ConfigChangeJson[] {
  const names = [...new Set([...before.keys(), ...after.keys()])].toSorted();
  return names.filter((name) => before.get(name) !== after.get(name))
    .map((name) => ({
      name,
      from: before.get(name) ?? null,
      to: after.get(name) ?? null,
    }));
}
