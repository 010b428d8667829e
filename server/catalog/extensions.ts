/**
 * Checks that every member has an extension's files. `CREATE EXTENSION` is replicated but the files are not, so an
 * extension that is installed only on the primary breaks at the next failover.
 *
 * @module
 */
import { type NameOf, withLibraries } from "../../base/mod.ts";
import type { ResponseOf } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import type { MissingMembersJson } from "../platform/http/schemas.ts";
import type { InspectQuery } from "../postgres/inspect.ts";
import { unknownName } from "./queries.ts";
import type { CATALOG_API } from "./schemas.ts";

/** Extensions that work only if their library, of the same name, is loaded at the server's start. */
const PRELOADED: ReadonlySet<string> = new Set(
  [
    "citus",
    "credcheck",
    "pg_cron",
    "pg_duckdb",
    "pg_hint_plan",
    "pg_net",
    "pg_qualstats",
    "pg_show_plans",
    "pg_squeeze",
    "pg_stat_kcache",
    "pg_stat_monitor",
    "pg_stat_statements",
    "pg_tle",
    "pg_wait_sampling",
    "pgaudit",
    "pglogical",
    "timescaledb",
    "vchord",
  ],
);

/** Returns an SQL expression for a directory of the PostgreSQL installation. */
function directorySql(directory: "PKGLIBDIR" | "SHAREDIR"): string {
  return `(select setting from pg_catalog.pg_config where name = '${directory}')`;
}

/**
 * Returns an SQL condition for whether a library's file exists. Loading the library would run its code, so this
 * imitates PostgreSQL's search: it tries each suffix in each directory of `dynamic_library_path`, and in `$libdir`.
 *
 * @param name An SQL expression for the library's name or path. It is inserted unquoted, so it must be trusted.
 */
export function hasLibrarySql(name: string): string {
  return `exists (
    select from pg_catalog.unnest(array['', '.so', '.dylib']) as suffix,
      pg_catalog.unnest(
        pg_catalog.string_to_array(pg_catalog.current_setting('dynamic_library_path') || ':$libdir', ':')
      ) as directory,
      pg_catalog.regexp_replace(${name}, '^[$]libdir/', '') as file
    where not (pg_catalog.pg_stat_file(pg_catalog.replace(
      case when file like '/%' then file else directory || '/' || file end, '$libdir', ${directorySql("PKGLIBDIR")}
    ) || suffix, true)).isdir)`;
}

/** The library of the extension `e`: the `module_pathname` in its control file, or else its name. */
const MODULE_SQL = `coalesce(pg_catalog.substring(pg_catalog.encode(pg_catalog.pg_read_binary_file(
  ${directorySql("SHAREDIR")} || '/extension/' || e.name || '.control', 0, 65536, true), 'escape'),
  '(?n)^ *module_pathname[ =]+''([^'']+)'), e.name)`;

interface AvailableExtension {
  readonly name: string;
  /** The default version, which CREATE EXTENSION installs. */
  readonly version: string;
  /** The version in the queried database; null if it is not installed there. */
  readonly installed: string | null;
  readonly comment: string | null;
  readonly requires: readonly string[] | null;
  /** Whether its library is present. Also false for an extension that needs none. */
  readonly hasLibrary: boolean;
}

interface MemberExtensions {
  readonly offered: readonly AvailableExtension[];
  /** The running server's `shared_preload_libraries`. */
  readonly libraries: string;
}

/** The available extensions of all database nodes. */
export interface ExtensionInventory {
  readonly primary: MemberExtensions;
  /** The members that have responded, including the primary. */
  readonly members: readonly { readonly node_id: number; readonly answer: MemberExtensions }[];
  /** The members that have not responded. */
  readonly missing: MissingMembersJson;
}

/** Lists the extensions whose control file and script are present. PostgreSQL rereads them for each query. */
export async function queryExtensions(query: InspectQuery): Promise<MemberExtensions> {
  const offered = await query<AvailableExtension>(
    `select name, version, installed_version as installed, e.comment, requires,
       ${hasLibrarySql(MODULE_SQL)} as "hasLibrary"
     from pg_catalog.pg_available_extensions as e join pg_catalog.pg_available_extension_versions using (name)
     where version = default_version order by name`,
  );
  const [row] = await query<{ libraries: string }>(
    "select pg_catalog.current_setting('shared_preload_libraries') as libraries",
  );
  return { offered, libraries: row?.libraries ?? "" };
}

/** Returns the IDs of the members that lack the files of this version of an extension. */
export function membersWithout(
  { members }: ExtensionInventory,
  { name, version }: Pick<AvailableExtension, "name" | "version">,
): number[] {
  const matches = members.map((member) => ({
    id: member.node_id,
    extension: member.answer.offered.find((other) => other.name === name && other.version === version),
  }));
  // Some control files name a library that is never built. So it is required only if some member has it.
  const needsLibrary = matches.some(({ extension }) => extension?.hasLibrary);
  return matches.filter(({ extension }) => !extension || (needsLibrary && !extension.hasLibrary)).map(({ id }) => id);
}

/**
 * Determines what adding an extension creates and preloads, and which members must restart. Throws unless every member
 * has the files of the extension and of its dependencies.
 */
export function planExtension(
  inventory: ExtensionInventory,
  request: { readonly name: string; readonly preload: boolean },
  nameOf: NameOf,
): ResponseOf<typeof CATALOG_API["POST /v1/extensions"]> {
  const { name } = request;
  const { members } = inventory;
  const { libraries } = inventory.primary;

  const names = new Set([name]);
  const created: string[] = [];
  // Iterating over a set also visits the dependencies that are added along the way.
  for (const current of names) {
    const extension = requireOnAllMembers(inventory, current, nameOf);
    if (extension.installed === null) created.unshift(current);
    for (const required of extension.requires ?? []) names.add(required);
  }
  // This comes after the loop, so that files that are known to be missing are reported first.
  const [unreachable] = inventory.missing;
  if (unreachable) {
    throw new Problem("conflict", `Could not check the extension files on every node. ${unreachable.reason}`);
  }

  const needsPreload = (library: string): boolean => PRELOADED.has(library) || (request.preload && library === name);
  // Dependencies were discovered last, and are loaded first.
  const preload = [...names].filter(needsPreload).reverse();
  const restart = members.filter(({ answer }) => withLibraries(answer.libraries, preload) !== answer.libraries);
  return {
    name,
    created,
    required_libraries: preload,
    shared_preload_libraries: libraries,
    nodes_to_restart: restart.map((member) => member.node_id),
  };
}

/** Returns an extension as the primary offers it. Throws if a member that has responded lacks its files. */
function requireOnAllMembers(inventory: ExtensionInventory, name: string, nameOf: NameOf): AvailableExtension {
  const { offered } = inventory.primary;
  const extension = offered.find((available) => available.name === name);
  if (!extension) {
    const { message } = unknownName("extension", name, offered.map((available) => available.name));
    throw new Problem("not_found", `${message}. If the name is correct, install its package on every database node`);
  }
  const lacking = membersWithout(inventory, extension);
  if (lacking.length > 0) {
    const where = lacking.map(nameOf).join(", ");
    throw new Problem(
      "conflict",
      `The files of ${name} ${extension.version} are missing on ${where}, so the extension would fail there ` +
        "after a failover: " +
        "install the same package on every database node",
    );
  }
  return extension;
}
