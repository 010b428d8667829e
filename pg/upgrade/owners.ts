/**
 * Keeps pg_upgrade from running the code of a role that the operator does not trust.
 *
 * pg_upgrade restores each schema as a superuser. It reads no rows, but PostgreSQL still evaluates code: it folds
 * constants, plans the queries that validate foreign keys, and checks a domain's constraints when it parses a constant.
 * Which functions that reaches can't be predicted, so an untrusted role may own none, and no domain with a check.
 *
 * The check reads the stopped data directory that pg_upgrade is about to read. On a running server, a role could create
 * its function right afterwards.
 *
 * @module
 */
import { quoteIdentifier } from "../../base/mod.ts";
import { type Binaries, runSingleUserMode, singleUserOutput } from "../instance/mod.ts";
import { DATABASES } from "./catalog.ts";
import { MAX_SHOWN_LINES } from "./programs.ts";

/** Limits the wait for a catalog that a prepared transaction has locked. pg_upgrade rejects those anyway. */
const LOCK_TIMEOUT_MS = 1000;

/** A data directory that has been shut down cleanly. */
export interface StoppedDatabase {
  readonly binaries: Binaries;
  readonly dataDir: string;
  /** As `name=value`. */
  readonly settings: readonly string[];
  readonly signal: AbortSignal;
}

const OBJECTS_WITH_CODE = `
select proowner as owner, pg_catalog.pg_describe_object(tableoid, oid, 0) as object
from pg_catalog.pg_proc
union all
select typowner, pg_catalog.pg_describe_object(tableoid, oid, 0)
from pg_catalog.pg_type where oid in (select contypid from pg_catalog.pg_constraint where contype = 'c')`;

/** Yields two values for each untrusted role: its name, and one of its objects. */
function untrustedOwnersSql(trustedOwners: readonly string[]): string {
  const trusted = trustedOwners.map((name) => new TextEncoder().encode(name).toHex()).join(",");
  return `
select pg_catalog.unnest(array[pg_catalog.namesend(rolname), pg_catalog.textsend(pg_catalog.min(object))])
from (${OBJECTS_WITH_CODE}) as objects join pg_catalog.pg_roles on pg_roles.oid = owner
where not rolsuper and pg_catalog.encode(pg_catalog.namesend(rolname), 'hex') <> all ('{${trusted}}')
group by rolname order by rolname limit ${2 * MAX_SHOWN_LINES}`;
}

/** Throws if a role that is neither a superuser nor trusted owns code that pg_upgrade could run. */
export async function checkOwners(stopped: StoppedDatabase, trustedOwners: readonly string[]): Promise<void> {
  const names = await queryBytes(stopped, `select pg_catalog.namesend(name) from (${DATABASES}) as names`, "postgres");
  const findings = new Map<string, string>();
  for (const name of names) {
    // A lossy decoding could name another database, and leave this one unchecked.
    const database = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(name);
    const values = await queryBytes(stopped, untrustedOwnersSql(trustedOwners), database);
    const texts = values.map((bytes) => new TextDecoder().decode(bytes));
    for (let index = 0; index < texts.length && findings.size < MAX_SHOWN_LINES; index += 2) {
      const [role = "", object] = texts.slice(index);
      findings.set(role, `${quoteIdentifier(role)} owns ${object} in the database ${quoteIdentifier(database)}`);
    }
  }
  if (findings.size === 0) return;

  throw new Error(
    `pg_upgrade can run functions and the constraints of domains as a superuser. For example, ` +
      `${[...findings.values()].join("; ")}. If you trust a role with those privileges, name it with ` +
      "pgraft ctl upgrade --trust-owner ROLE. Otherwise, drop all such objects of that role",
  );
}

/** Runs a query of one bytea column. The values travel in hexadecimal, because users choose their content. */
async function queryBytes(stopped: StoppedDatabase, query: string, database: string): Promise<Uint8Array[]> {
  const { binaries, dataDir, signal } = stopped;
  // A run is not interrupted, because a crash would empty the unlogged tables.
  signal.throwIfAborted();
  const settings = new Map([...stopped.settings, `lock_timeout=${LOCK_TIMEOUT_MS}`].map(parseSetting));
  const statement = `select array(select pg_catalog.encode(value, 'hex') from (${query}) as result (value)) as hex`;
  const result = await runSingleUserMode(binaries, dataDir, [statement.replaceAll("\n", " ")], settings, database);

  const what = `Checking the owners in the database ${quoteIdentifier(database)}`;
  const list = /\bhex = "\{([\da-f,]*)\}"/.exec(singleUserOutput(result, what, "Fix that error, and try again"))?.[1];
  if (list === undefined) throw new Error(`${what} gave an incomplete result. Please report this as a bug`);
  return (list.match(/\w+/g) ?? []).map((hex) => Uint8Array.fromHex(hex));
}

function parseSetting(setting: string): [name: string, value: string] {
  const separator = setting.indexOf("=");
  return [setting.slice(0, separator), setting.slice(separator + 1)];
}
