import { withLibraries } from "../../base/mod.ts";
import type { InspectQuery } from "../ha/inspect.ts";
import type { ResponseOf } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import type { MissingMembersJson } from "../platform/http/schemas.ts";
import { unknownName } from "./catalog.ts";
import type { HEALTH_API } from "./schemas.ts";

/** Extensions that work only if their library, of the same name, is loaded at the server's start. */
const PRELOADED: ReadonlySet<string> = new Set(
  ("citus credcheck pg_cron pg_duckdb pg_hint_plan pg_net pg_qualstats pg_show_plans pg_squeeze pg_stat_kcache " +
    "pg_stat_monitor pg_stat_statements pg_tle pg_wait_sampling pgaudit pglogical timescaledb vchord").split(" "),
);

interface Offered {
  readonly name: string;
  /** The one that CREATE EXTENSION takes. */
  readonly version: string;
  readonly installed: string | null;
  readonly comment: string | null;
  readonly requires: readonly string[] | null;
}

interface MemberExtensions {
  readonly offered: readonly Offered[];
  /** The running server's `shared_preload_libraries`. */
  readonly libraries: string;
}

export interface ExtensionSurvey {
  readonly primary: MemberExtensions;
  /** All that have answered, also the primary. */
  readonly members: readonly { readonly member_id: number; readonly answer: MemberExtensions }[];
  readonly missing: MissingMembersJson;
}

/** PostgreSQL reads the files anew for each query, and names a version only if its script is there. */
export async function queryExtensions(query: InspectQuery): Promise<MemberExtensions> {
  const offered = await query<Offered>(
    `select name, version, installed_version as installed, e.comment, requires
     from pg_catalog.pg_available_extensions as e join pg_catalog.pg_available_extension_versions using (name)
     where version = default_version order by name`,
  );
  const [row] = await query<{ libraries: string }>(
    "select pg_catalog.current_setting('shared_preload_libraries') as libraries",
  );
  return { offered, libraries: row?.libraries ?? "" };
}

export function membersWithout({ members }: ExtensionSurvey, { name, version }: Omit<Offered, "requires">): number[] {
  return members.filter(({ answer }) => !answer.offered.some((one) => one.name === name && one.version === version))
    .map(({ member_id: id }) => id);
}

export function nodeList(ids: readonly number[]): string {
  return ids.map((id) => `node ${id}`).join(", ");
}

/** Throws unless every member has the files of the extension and of those that it requires. */
export function planExtension(
  survey: ExtensionSurvey,
  { name, preload: isPreloaded }: { readonly name: string; readonly preload: boolean },
): ResponseOf<typeof HEALTH_API["POST /v1/extensions"]> {
  const { primary: { offered, libraries }, members, missing: [silent] } = survey;
  const names = new Set([name]);
  const created: string[] = [];
  for (const each of names) {
    const found = offered.find((one) => one.name === each);
    if (!found) {
      const { message } = unknownName("extension", each, offered.map((one) => one.name));
      throw new Problem("not_found", `${message}. If the name is right, install its package on every member`);
    }
    const lacking = membersWithout(survey, found);
    if (lacking.length > 0) {
      throw new Problem(
        "conflict",
        `The files of ${each} ${found.version} are missing on ${nodeList(lacking)}, so it would fail there after a ` +
          "failover: install the same package on every member",
      );
    }
    if (found.installed === null) created.unshift(each);
    for (const required of found.requires ?? []) names.add(required);
  }
  if (silent) throw new Problem("conflict", `It is not known whether every member has the files. ${silent.why}`);
  const preload = [...names].filter((one) => PRELOADED.has(one) || isPreloaded && one === name).reverse();
  const restart = members.filter(({ answer }) => withLibraries(answer.libraries, preload) !== answer.libraries);
  return { name, created, preload, libraries, restart: restart.map(({ member_id: id }) => id) };
}
