/**
 * Gets a table from a past copy into the running cluster. Whatever must differ, such as a name, is changed in the copy,
 * so that pg_dump's script runs as it is.
 */
import { join } from "node:path";
import { clipIdentifier, messageOf, pathExists, quoteIdentifier, quoteLiteral, sendSignal } from "../../base/mod.ts";
import {
  collectOutput,
  faultLines,
  lastLines,
  type RunSql,
  settingFlags,
  spawnCommand,
  START_SETTINGS,
} from "../../pg/instance/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import {
  type CopyOptions,
  findTables,
  type FoundTable,
  PastCopy,
  rollBackPrepared,
  type TableName,
} from "./past_copy.ts";

/** Rounds of asking the primary for free names. */
const MAX_NAME_ROUNDS = 50;
/** A foreign key waits for a lock on the other table, and all writers of that table wait behind it. */
const KEY_LOCK_TIMEOUT = "10s";
/** psql's exit code when it stops at an error of the script. */
const SCRIPT_FAILED = 3;

interface ServerSocket {
  readonly socketDir: string;
  readonly port: number;
}

interface RescueOptions extends CopyOptions {
  readonly table: TableName;
  readonly database: string;
  readonly into: string;
  /** Asks this machine's node for the socket that leads to the primary. */
  readonly findPrimary: () => Promise<ServerSocket>;
}

/** Returns the lines that psql has printed on the primary. */
type RunOnPrimary = (script: AsyncIterable<string | Uint8Array> | readonly string[]) => Promise<string[]>;

/** The table, or one of its partitions, indexes and sequences. */
interface Relation {
  readonly oid: number;
  readonly schema: string;
  readonly name: string;
  readonly isTable: boolean;
}

/** What is loaded, and what an operator must know about it. */
interface Load {
  readonly tables: readonly Relation[];
  readonly before: readonly string[];
  readonly after: string;
  /** The statements that add the foreign keys to other tables. */
  readonly keys: readonly string[];
  readonly name: string;
  readonly notes: readonly string[];
}

/** The script has failed, and its transaction was rolled back. */
class ScriptFailure extends Error {}

/** The commit was sent, and no answer came. */
export class RescueInDoubt extends Error {}

function sqlNameOf({ schema, name }: Pick<Relation, "schema" | "name">): string {
  return `${quoteIdentifier(schema)}.${quoteIdentifier(name)}`;
}

function oidsOf(relations: readonly Relation[]): string {
  return `(${relations.map(({ oid }) => oid).join()})`;
}

function textArray(texts: readonly string[]): string {
  return `array[${texts.map(quoteLiteral).join()}]::pg_catalog.text[]`;
}

async function texts(query: RunSql, sql: string): Promise<string[]> {
  return (await query<{ text: string }>(sql)).map(({ text }) => text);
}

async function chooseTable(query: RunSql, wanted: TableName, database: string): Promise<FoundTable> {
  const found = await findTables(query, wanted);
  const [table] = found;
  if (!table) {
    throw new Error(
      `${database} had no table ${wanted.name} at that time. Choose another time; a name with capitals needs double quotes`,
    );
  }
  if (found.length > 1) throw new Error(`Give --table one of ${found.map(({ sql }) => sql).join(", ")}`);
  return table;
}

/** The table first, then its partitions, and their indexes and owned sequences. */
async function listRelations(query: RunSql, { oid, sql }: FoundTable): Promise<Relation[]> {
  const relations = await query<Relation & { readonly refusal: string | null }>(
    `with tables as (select ${oid}::pg_catalog.oid as oid union select relid from pg_catalog.pg_partition_tree(${oid}))
     select c.oid::pg_catalog.int8::pg_catalog.float8, nspname as schema, relname as name,
       c.oid in (table tables) as "isTable", case
       when c.oid = ${oid} and relkind not in ('r', 'p') then 'is no table'
       when relkind = 'r' and relpersistence = 'u' then 'is unlogged, so no backup has its rows'
       when exists (select from pg_catalog.pg_depend where (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))
         then 'belongs to an extension' end as refusal
     from pg_catalog.pg_class as c join pg_catalog.pg_namespace as n on n.oid = relnamespace
     where c.oid in (table tables) or c.oid in (select indexrelid from pg_catalog.pg_index
       where indrelid in (table tables))
       or relkind = 'S' and c.oid in (
         select objid from pg_catalog.pg_depend where classid = 'pg_class'::pg_catalog.regclass and refclassid = classid
           and refobjid in (table tables) and deptype in ('a', 'i'))
     order by c.oid <> ${oid}, c.oid`,
  );
  const refused = relations.find(({ refusal }) => refusal !== null);
  if (!refused) return relations;
  throw new Error(
    `${
      refused.oid === oid ? sql : sqlNameOf(refused)
    } ${refused.refusal}. Without --table and --into, the copy stays open for pg_dump`,
  );
}

/** What depends on the table, and is not in its dump. */
function listLeftBehind(query: RunSql, relations: readonly Relation[]): Promise<string[]> {
  const oids = oidsOf(relations);
  return texts(
    query,
    `select distinct pg_catalog.regexp_replace(pg_catalog.pg_describe_object(classid, objid, 0), '^rule _RETURN on ',
      '') as text
     from pg_catalog.pg_depend as d
     where (refclassid = 'pg_class'::pg_catalog.regclass and refobjid in ${oids}
         or refclassid = 'pg_type'::pg_catalog.regclass and refobjid in (select reltype
           from pg_catalog.pg_class where oid in ${oids}))
       and (classid in ('pg_statistic_ext'::pg_catalog.regclass,
         'pg_publication_rel'::pg_catalog.regclass) or deptype = 'n' and not exists (
         select from pg_catalog.pg_depend where (classid, objid) = (d.classid, d.objid) and deptype <> 'n'
           and refclassid = 'pg_class'::pg_catalog.regclass and refobjid in ${oids}))
       and not (classid = 'pg_constraint'::pg_catalog.regclass and objid in (select oid
         from pg_catalog.pg_constraint where conparentid <> 0))
     order by 1`,
  );
}

/** As a partition or child, the table would add its rows to a table that is in use. */
async function leaveParents(query: RunSql, { oid }: FoundTable): Promise<string[]> {
  const parents = await query<{ leave: string; note: string }>(
    `select case when relispartition then pg_catalog.format('alter table %s detach partition %s',
           inhparent::pg_catalog.regclass, oid::pg_catalog.regclass)
         else pg_catalog.format('alter table %s no inherit %s', oid::pg_catalog.regclass,
           inhparent::pg_catalog.regclass) end as leave,
       pg_catalog.format('It was a %s of %s%s, and now stands alone', case when relispartition then 'partition'
         else 'child' end,
         inhparent::pg_catalog.regclass, ' ' || pg_catalog.pg_get_expr(relpartbound, oid)) as note
     from pg_catalog.pg_class join pg_catalog.pg_inherits on inhrelid = oid where oid = ${oid}`,
  );
  for (const { leave } of parents) await query(leave);
  return parents.map(({ note }) => note);
}

/** A query for one digit for each name: 1 if a relation or a type has it. */
function takenNamesSql(relations: readonly Relation[]): string {
  const schemas = textArray(relations.map(({ schema }) => schema));
  const names = textArray(relations.map(({ name }) => name));
  return `select pg_catalog.string_agg((
      exists (select from pg_catalog.pg_class where (relnamespace, relname) = (n.oid, name::pg_catalog.name)) or
      exists (select from pg_catalog.pg_type where (typnamespace, typname) = (n.oid,
        name::pg_catalog.name)))::pg_catalog.int4::pg_catalog.text, '' order by at) as text
    from pg_catalog.unnest(${names}) with ordinality as wanted(name, at)
      left join pg_catalog.pg_namespace as n on nspname = (${schemas})[at];`;
}

/** Renames in the copy what has a namesake on the primary. */
async function giveFreeNames(query: RunSql, onPrimary: RunOnPrimary, all: readonly Relation[]): Promise<Relation[]> {
  const tried = new Set<string>();
  const nextName = (relation: Relation): Relation => {
    for (let number = 1;; number++) {
      const next = { ...relation, name: clipIdentifier(relation.name, `_rescued${number === 1 ? "" : number}`) };
      if (tried.has(sqlNameOf(next))) continue;
      tried.add(sqlNameOf(next));
      return next;
    }
  };
  const [taken = ""] = await onPrimary([takenNamesSql(all)]);
  let waiting = all.filter((_, at) => taken[at] !== "0");
  const renamed = new Map<number, Relation>();
  for (let round = 0; waiting.length > 0; round++) {
    if (round === MAX_NAME_ROUNDS) throw new Error("No new name is free: drop the tables of earlier rescues");
    const pairs = waiting.map((old) => ({ old, next: nextName(old) }));
    const sql = takenNamesSql(pairs.map(({ next }) => next));
    const answers = [...await onPrimary([sql]), ...await texts(query, sql)];
    const free = pairs.filter((_, at) => answers.every((digits) => digits[at] === "0"));
    for (const { old, next } of free) {
      await query(`alter table ${sqlNameOf(old)} rename to ${quoteIdentifier(next.name)}`);
      renamed.set(old.oid, next);
    }
    waiting = waiting.filter(({ oid }) => !renamed.has(oid));
  }
  return all.map((one) => renamed.get(one.oid) ?? one);
}

/** The other table may have lost rows or be gone, which must not keep this one from coming back. */
async function takeOutForeignKeys(query: RunSql, relations: readonly Relation[]): Promise<string[]> {
  const keys = await query<{ drop: string; add: string }>(
    `select pg_catalog.format('alter table %s drop constraint %I', conrelid::pg_catalog.regclass, conname) as drop,
       pg_catalog.format('alter table %s add constraint %I %s;', conrelid::pg_catalog.regclass, conname,
         pg_catalog.pg_get_constraintdef(oid)) as add
     from pg_catalog.pg_constraint
     where contype = 'f' and conparentid = 0 and conrelid in ${oidsOf(relations)} and confrelid not in ${
      oidsOf(relations)
    }
     order by oid`,
  );
  for (const { drop } of keys) await query(drop);
  return keys.map(({ add }) => add);
}

/** The superuser's default privileges apply to what a dump creates, and would give others access to the rows. */
async function revokeNewGrants(query: RunSql, relations: readonly Relation[]): Promise<string> {
  const revokes = `
    select pg_catalog.format('revoke %s on %s from %s', privilege_type, oid::pg_catalog.regclass,
      case grantee when 0 then 'public' else grantee::pg_catalog.regrole::pg_catalog.text end) as text
    from pg_catalog.pg_class, pg_catalog.aclexplode(relacl)
    where grantee <> relowner and oid = any (${textArray(relations.map(sqlNameOf))}::pg_catalog.regclass[])`;
  return `${revokes} except select pg_catalog.unnest(${textArray(await texts(query, revokes))}) \\gexec\n`;
}

async function prepareLoad(query: RunSql, onPrimary: RunOnPrimary, table: FoundTable): Promise<Load> {
  const found = await listRelations(query, table);
  const left = await listLeftBehind(query, found);
  const parents = await leaveParents(query, table);
  const relations = await giveFreeNames(query, onPrimary, found);
  const [name = ""] = await texts(query, `select ${table.oid}::pg_catalog.regclass::pg_catalog.text as text`);
  const schemas = await query<{ name: string; owner: string }>(
    `select nspname as name, nspowner::pg_catalog.regrole::pg_catalog.text as owner from pg_catalog.pg_namespace
     where oid in (select relnamespace from pg_catalog.pg_class where oid in ${oidsOf(relations)})`,
  );
  const present = await onPrimary(
    schemas.map(({ name }) =>
      `select pg_catalog.count(*) from pg_catalog.pg_namespace where nspname = ${quoteLiteral(name)};`
    ),
  );
  const missing = schemas.filter((_, at) => present[at] === "0");
  const others = relations.filter((one, at) => at > 0 && one !== found[at]);
  return {
    name,
    tables: relations.filter(({ isTable }) => isTable),
    before: missing.map(({ name, owner }) => `create schema ${quoteIdentifier(name)} authorization ${owner};\n`),
    after: await revokeNewGrants(query, relations),
    keys: await takeOutForeignKeys(query, relations),
    notes: [
      ...name === table.sql ? [] : [`${table.sql} exists, and was not changed`],
      ...others.length === 0
        ? []
        : [`With new names, as theirs are taken: ${others.map(({ name }) => name).join(", ")}`],
      ...missing.map(({ name }) => `The schema ${name} was gone, and is made again without its grants`),
      ...parents,
      ...left.map((what) => `Did not come along: ${what}`),
    ],
  };
}

/** The environment with which PostgreSQL's programs log in as the superuser, whatever a database's owner has set. */
function superuserEnvironment(
  { socketDir, port }: ServerSocket,
  superuser: string,
  database: string,
): Record<string, string> {
  const settings = { ...START_SETTINGS, search_path: "pg_catalog,pg_temp", local_preload_libraries: "" };
  return {
    PGHOST: socketDir,
    PGPORT: String(port),
    PGUSER: superuser,
    PGDATABASE: database,
    PGAPPNAME: "pgraft rescue",
    PGCLIENTENCODING: "UTF8",
    PGOPTIONS: settingFlags(Object.entries(settings)).join(" "),
  };
}

/** Feeds scripts to psql, so that no table is held in memory or in a file. */
function psqlOnPrimary({ site, superuser }: PastCopy, { findPrimary, into, signal }: RescueOptions): RunOnPrimary {
  return async (script) => {
    const env = superuserEnvironment(await findPrimary(), superuser, into);
    const psql = spawnCommand(join(site.binaries.dir, "psql"), ["-XqAtw", "--set=ON_ERROR_STOP=on", "--file=-"], {
      env,
    });
    const ended = Promise.all([collectOutput(psql.stdout), collectOutput(psql.stderr), psql.status]);
    let isRunning = true;
    void psql.status.then(() => isRunning = false);
    const kill = (): void => void (isRunning && sendSignal(psql.pid, "SIGKILL"));
    signal.addEventListener("abort", kill);
    const input = psql.stdin.getWriter();
    try {
      for await (const piece of script) {
        signal.throwIfAborted();
        // A broken pipe means that psql is ending, and its own exit code tells why.
        const bytes = typeof piece === "string" ? new TextEncoder().encode(piece) : piece;
        if (!await input.write(bytes).then(() => true, () => false)) break;
      }
    } catch (error) {
      kill();
      throw error;
    } finally {
      await input.close().catch(() => {});
      await ended;
      signal.removeEventListener("abort", kill);
    }
    const [output, errors, { code }] = await ended;
    if (code === 0) return output.trimEnd().split("\n");
    // Earlier errors are those of foreign keys.
    const why = lastLines(errors.split(/^psql:<stdin>:\d+: /m).at(-1) ?? "") || "psql was ended";
    throw new (code === SCRIPT_FAILED ? ScriptFailure : Error)(`On the primary: ${why}`);
  };
}

/** Loads the table in one transaction. Returns a note on each foreign key that could not be added. */
async function load(
  copy: PastCopy,
  database: string,
  onPrimary: RunOnPrimary,
  plan: Load,
  isAscii: boolean,
): Promise<string[]> {
  const { site, superuser } = copy;
  const dump = spawnCommand(join(site.binaries.dir, "pg_dump"), [
    "--strict-names",
    "--no-publications",
    // Such a database may have any bytes.
    `--encoding=${isAscii ? "SQL_ASCII" : "UTF8"}`,
    ...plan.tables.map((table) => `--table=${sqlNameOf(table)}`),
  ], { env: superuserEnvironment(site, superuser, database) });
  const ended = Promise.all([dump.status, collectOutput(dump.stderr), dump.stdin.close()]);
  const pieces = dump.stdout.values();
  let isCommitSent = false;
  async function* script(first: Uint8Array | undefined): AsyncGenerator<string | Uint8Array> {
    yield* ["begin;\n", ...plan.before, first ?? ""];
    yield* pieces;
    const [{ success }, errors] = await ended;
    if (!success) throw new Error(`pg_dump has failed in the copy: ${faultLines(errors)}`);
    yield `${plan.after}set lock_timeout = '${KEY_LOCK_TIMEOUT}';\n`;
    for (const [at, add] of plan.keys.entries()) {
      yield `savepoint key;\n\\set ON_ERROR_STOP off\n${add}\n\\set ON_ERROR_STOP on\n` +
        `\\if :ERROR\n\\echo key ${at} :LAST_ERROR_MESSAGE\nrollback to key;\n\\endif\nrelease key;\n`;
    }
    yield `analyze ${plan.name};\n`;
    isCommitSent = true;
    yield "commit;\n";
  }
  try {
    // pg_dump first reads all catalogs, and a download must not be silent for so long.
    const lines = await onPrimary(script((await pieces.next()).value));
    return plan.keys.flatMap((add, at) => {
      const why = lines.find((line) => line.startsWith(`key ${at} `))?.slice(`key ${at} `.length);
      return why === undefined ? [] : [`A foreign key is missing: ${why}. When that is mended, run:\n  ${add}`];
    });
  } catch (error) {
    if (error instanceof ScriptFailure) {
      throw new Error(`${error.message}. Make what the table needs, such as a role, type or function, and try again`);
    }
    if (!isCommitSent) throw error;
    throw new RescueInDoubt(`${messageOf(error)}. ${plan.name} is either whole or absent: look before you try again`);
  } finally {
    await pieces.return?.();
    await ended;
  }
}

/** Returns what was done, one sentence for each line. */
export async function rescueTable(config: NodeConfig, options: RescueOptions): Promise<string[]> {
  const { table: wanted, database, into, beforeDrop, onProgress } = options;
  await using copy = await PastCopy.prepare(config, options);
  const { binaries } = copy.site;
  if (!await pathExists(join(binaries.dir, "pg_dump"))) {
    throw new Error(`${binaries.dir} has no pg_dump: install the client programs of PostgreSQL ${binaries.major}`);
  }
  const onPrimary = psqlOnPrimary(copy, options);
  // A restore may take hours, so a wrong name or a node that is down shows first.
  await onPrimary([]);
  const restored = await copy.restore();
  if (restored === null) return [];
  return await copy.whileOpen(async (queryIn) => {
    const query = queryIn(database);
    await rollBackPrepared(query);
    const isDropped = beforeDrop?.name === wanted.name && wanted.schema === null;
    const table = isDropped && restored.dropped || await chooseTable(query, wanted, database);
    const plan = await prepareLoad(query, onPrimary, table);
    const [encoding] = await texts(query, "select pg_catalog.getdatabaseencoding() as text");
    onProgress(`Loading ${plan.name} into ${into}`);
    const missingKeys = await load(copy, database, onPrimary, plan, encoding === "SQL_ASCII");
    return [restored.text, `The table is back in ${into} as ${plan.name}`, ...plan.notes, ...missingKeys];
  });
}
