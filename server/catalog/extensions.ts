import { type NameOf, withLibraries } from "../../base/mod.ts";
import type { Ha } from "../ha/ha.ts";
import type { InspectQuery } from "../ha/postgres/inspect.ts";
import type { ResponseOf } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import type { MissingMembersJson } from "../platform/http/schemas.ts";
import { inKnownDatabase, unknownName } from "./catalog.ts";
import type { CATALOG_API } from "./schemas.ts";

/** Extensions that work only if their library, of the same name, is loaded at the server's start. */
const PRELOADED: ReadonlySet<string> = new Set(
  ("citus credcheck pg_cron pg_duckdb pg_hint_plan pg_net pg_qualstats pg_show_plans pg_squeeze pg_stat_kcache " +
    "pg_stat_monitor pg_stat_statements pg_tle pg_wait_sampling pgaudit pglogical timescaledb vchord").split(" "),
);

/** The pause after a look into all databases, for each of them. So an idle node's cost does not grow with their number. */
const PAUSE_PER_DATABASE_MS = 30_000;

function installed(directory: "PKGLIBDIR" | "SHAREDIR"): string {
  return `(select setting from pg_catalog.pg_config where name = '${directory}')`;
}

/** Searches as PostgreSQL does. To load the library would run its code. */
function hasLibrary(name: string): string {
  return `exists (
    select from pg_catalog.unnest(array['', '.so', '.dylib']) as suffix,
      pg_catalog.unnest(pg_catalog.string_to_array(pg_catalog.current_setting('dynamic_library_path') || ':$libdir', ':')) as directory,
      pg_catalog.regexp_replace(${name}, '^[$]libdir/', '') as file
    where not (pg_catalog.pg_stat_file(pg_catalog.replace(
      case when file like '/%' then file else directory || '/' || file end, '$libdir', ${installed("PKGLIBDIR")}
    ) || suffix, true)).isdir)`;
}

const MODULE = `coalesce(pg_catalog.substring(pg_catalog.encode(pg_catalog.pg_read_binary_file(
  ${installed("SHAREDIR")} || '/extension/' || e.name || '.control', 0, 65536, true), 'escape'),
  '(?n)^ *module_pathname[ =]+''([^'']+)'), e.name)`;

const DATABASES = `
select datname as name from pg_catalog.pg_database where datallowconn and not datistemplate and datconnlimit <> -2`;

const LACKING = `
select extname as name, pg_catalog.current_database() as database from pg_catalog.pg_extension as e
where extname <> 'pgraft' and (extname not in (select name from pg_catalog.pg_available_extensions) or exists (
  select from (
    select distinct probin from pg_catalog.pg_depend join pg_catalog.pg_proc as p on p.oid = objid
    where refobjid = e.oid and deptype = 'e' and classid = 'pg_catalog.pg_proc'::pg_catalog.regclass and probin <> ''
  ) as used where not ${hasLibrary("probin")}))
order by 1`;

export interface LackingExtension {
  readonly name: string;
  readonly database: string;
}

/** Finds the extensions that a database has, and whose files this member lacks. A standby has the same catalog. */
export class ExtensionWatch {
  lacking: readonly LackingExtension[] = [];
  #dueAtMs = -Infinity;
  #looking: Promise<void> | null = null;

  constructor(private readonly ha: Ha) {}

  /** Begins a look if one is due, and does not wait for it. */
  tick(): void {
    if (this.ha.node.clock.nowMs() >= this.#dueAtMs) this.#looking ??= this.#look();
  }

  /** Looks now. Never rejects. */
  async refresh(): Promise<void> {
    await (this.#looking ??= this.#look());
  }

  async #look(): Promise<void> {
    const databases = await this.#query<{ name: string }>("postgres", DATABASES);
    const found: LackingExtension[] = [];
    for (const { name } of databases ?? []) {
      const rows = await this.#query<LackingExtension>(name, LACKING);
      found.push(...rows ?? this.lacking.filter(({ database }) => database === name));
    }
    if (databases) this.lacking = found;
    const pauses = databases?.length ?? (this.ha.servingInstance() ? 1 : 0);
    this.#dueAtMs = this.ha.node.clock.nowMs() + pauses * PAUSE_PER_DATABASE_MS;
    this.#looking = null;
  }

  /** Null if the server can't be asked, which has its own finding. */
  async #query<T>(database: string, sql: string): Promise<T[] | null> {
    const instance = this.ha.node.signal.aborted ? null : this.ha.servingInstance();
    return instance && await inKnownDatabase(instance, database, (query) => query<T>(sql)).catch(() => null);
  }
}

interface Offered {
  readonly name: string;
  /** The one that CREATE EXTENSION takes. */
  readonly version: string;
  readonly installed: string | null;
  readonly comment: string | null;
  readonly requires: readonly string[] | null;
  /** Also false for one that needs none. */
  readonly hasLibrary: boolean;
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
    `select name, version, installed_version as installed, e.comment, requires,
       ${hasLibrary(MODULE)} as "hasLibrary"
     from pg_catalog.pg_available_extensions as e join pg_catalog.pg_available_extension_versions using (name)
     where version = default_version order by name`,
  );
  const [row] = await query<{ libraries: string }>(
    "select pg_catalog.current_setting('shared_preload_libraries') as libraries",
  );
  return { offered, libraries: row?.libraries ?? "" };
}

export function membersWithout(
  { members }: ExtensionSurvey,
  { name, version }: Pick<Offered, "name" | "version">,
): number[] {
  const own = members.map(({ answer }) => answer.offered.find((one) => one.name === name && one.version === version));
  // Some control files name a library that is never built. Then no member has it.
  const needsLibrary = own.some((one) => one?.hasLibrary);
  return members.filter((_, at) => needsLibrary ? !own[at]?.hasLibrary : !own[at]).map(({ member_id: id }) => id);
}

/** Throws unless every member has the files of the extension and of those that it requires. */
export function planExtension(
  survey: ExtensionSurvey,
  { name, preload: isPreloaded }: { readonly name: string; readonly preload: boolean },
  nameOf: NameOf,
): ResponseOf<typeof CATALOG_API["POST /v1/extensions"]> {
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
      const where = lacking.map(nameOf).join(", ");
      throw new Problem(
        "conflict",
        `The files of ${each} ${found.version} are missing on ${where}, so it would fail there after a failover: ` +
          "install the same package on every member",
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
