/**
 * Reads the `pgraft.*` lines that users have put into PostgreSQL's configuration files, usually with `ALTER SYSTEM`.
 *
 * @module
 */
import type { Ha } from "../../ha/ha.ts";

/**
 * The last value of each `pgraft.*` name in PostgreSQL's files. A name is skipped if its last line is in pgraft's own
 * file of parameters: that is a default, which may be outdated, and not a user's request.
 */
export const USERS_GUC_QUERY = `
  select name, setting from (
    select distinct on (1) pg_catalog.lower(name) as name, setting, sourcefile
      from pg_catalog.pg_file_settings
     where pg_catalog.lower(name) like 'pgraft.%'
     order by 1, seqno desc) as last
   where sourcefile not like '%/pgraft_parameters.conf'`;

/**
 * When the data directory was last cloned or rewound, which brings the `ALTER SYSTEM` lines of another server. Both
 * write `backup_label`, which PostgreSQL renames to `backup_label.old` when it starts. `true` is `missing_ok`.
 */
export const COPIED_AT_QUERY = `
  select pg_catalog.date_part('epoch', modification)::pg_catalog.text as modification
    from pg_catalog.pg_stat_file('backup_label.old', true)`;

/** The result of one read. */
export interface FileSettings {
  /** The users' values, by name. */
  readonly values: ReadonlyMap<string, string>;
  /** When the data directory was last cloned or rewound; null if never. */
  readonly copiedAt: string | null;
}

/** Queries the files. A node without PostgreSQL has no values. */
export async function readFileSettings({ local }: Ha): Promise<FileSettings> {
  if (!local) return { values: new Map(), copiedAt: null };
  const lines = await local.instance.query<{ name: string; setting: string | null }>(USERS_GUC_QUERY);
  const [label] = await local.instance.query<{ modification: string | null }>(COPIED_AT_QUERY);
  return {
    values: new Map(lines.map(({ name, setting }) => [name, setting?.trim() ?? ""])),
    copiedAt: label?.modification ?? null,
  };
}
