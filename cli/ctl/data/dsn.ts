/**
 * `ctl dsn`: prints a connection string that lists all routers, and therefore stays valid after a failover.
 *
 * A router is pgraft's connection proxy, which forwards each session to the current primary or to a standby.
 *
 * @module
 */
import { didYouMean, findNearestWord, type HostPort, nullIf } from "../../../base/mod.ts";
import { DSN_FORMATS, formatConnection } from "../../../server/router/dsn.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { CommandFailure, commandFailure, usageFailure } from "../../framework/failure.ts";
import { flagOption, valueOption, type Values } from "../../framework/options.ts";
import { escapeLine, escapeLines } from "../../framework/text.ts";
import { choiceType, textType } from "../../framework/value_types.ts";
import type { CtlClient } from "../client.ts";
import { ctlCommand } from "../command.ts";
import { chooseMember, MEMBER_OPTIONS } from "../members.ts";
import type { CtlSession } from "../session.ts";

const OPTIONS = {
  format: valueOption(choiceType("FORM", DSN_FORMATS), "libpq (the default), url, jdbc, or env for a .env file"),
  user: valueOption(textType("USER"), "By default the only one that is no superuser", { short: "U" }),
  database: valueOption(textType("NAME"), "By default the only one besides postgres", { short: "d" }),
  readOnly: flagOption("Name the ports that lead to standbys"),
  sslrootcert: valueOption(textType("PATH"), "Where the application has its copy of the cluster's CA file"),
  ...MEMBER_OPTIONS,
};

/** An existing user or database. `isApplication` is false for superusers and for the database `postgres`. */
interface Candidate {
  readonly name: string;
  readonly isApplication: boolean;
}

async function fetchUsers(client: CtlClient): Promise<Candidate[]> {
  const { users } = await client.call("GET /v1/users");
  return users.map(({ name, superuser }) => ({ name, isApplication: !superuser }));
}

async function fetchDatabases(client: CtlClient): Promise<Candidate[]> {
  const { databases } = await client.call("GET /v1/databases");
  return databases.map(({ name }) => ({ name, isApplication: name !== "postgres" }));
}

/**
 * Checks the requested name, or defaults to the only one that an application could mean. `candidates` is null if they
 * could not be listed; any name is then accepted.
 */
function chooseName(
  kind: "user" | "database",
  requested: string | null,
  candidates: readonly Candidate[] | null,
): string | null {
  if (candidates === null) return requested;
  if (requested === null) {
    const [first, ...others] = candidates.filter(({ isApplication }) => isApplication);
    return first && others.length === 0 ? first.name : null;
  }

  const names = candidates.map(({ name }) => name);
  if (names.includes(requested)) return requested;
  throw commandFailure(`There is no ${kind} ${requested}${didYouMean(findNearestWord(requested, names))}`);
}

/** Prints the direct address of one PostgreSQL server. */
async function printMemberAddress(session: CtlSession, options: Values<typeof OPTIONS>): Outcome {
  const { format, readOnly, sslrootcert } = options;
  if (format || readOnly || sslrootcert || options.user || options.database) {
    throw usageFailure("--role and --node print only an address; leave them out to get an application's string");
  }
  const { host, port } = await chooseMember(session, options);
  return await session.print({ host, port }, escapeLine(`host=${host} port=${port}`));
}

/** Prints the connection string that leads through the routers. */
async function printConnectionString(session: CtlSession, options: Values<typeof OPTIONS>): Outcome {
  const { client } = session;
  const { format, readOnly, sslrootcert } = options;
  const [routing, users, databases] = await Promise.all([
    client.call("GET /v1/routers"),
    // The names are a convenience, so the command also works without a primary or the permission to list them.
    fetchUsers(client).catch(nullIf(CommandFailure)),
    fetchDatabases(client).catch(nullIf(CommandFailure)),
  ]);
  const routers: HostPort[] = [];
  for (const router of routing.routers) {
    const port = readOnly ? router.read_only : router.read_write;
    if (port !== null) routers.push({ host: router.host, port });
  }
  if (routers.length === 0) {
    throw commandFailure("No member has such a port in [router]", "pgraft ctl dsn --role primary names the primary");
  }

  const user = chooseName("user", options.user, users);
  const database = chooseName("database", options.database, databases);
  const caFile = sslrootcert ?? routing.ca_file;
  const dsn = formatConnection(format ?? "libpq", {
    routers,
    user,
    database,
    caFile,
    failoverTimeoutMs: routing.failover_timeout_ms,
  });
  await session.print({ dsn, routers, user, database, ca_file: caFile }, escapeLines(dsn));
  if (user === null || database === null) await session.note("Give --user and --database to have both in it");
  if (caFile === null) await session.note("The cluster has no TLS, so sessions are not encrypted");
}

export const DSN_COMMAND: CliCommand = ctlCommand({
  path: "ctl dsn",
  summary: "Print the connection string for applications",
  about: [
    "It names the routers of all members, so it stays right through a failover, and has no password. " +
    "With --role or --node it prints the direct address of one PostgreSQL instead.",
    "The forms libpq and url give up an unreachable machine just after failover_timeout. docs/operate/connect.md says what to add to the others, " +
    "and which option to leave out for a large upload.",
  ],
  examples: {
    "pgraft ctl dsn --user app --database shop": "For psql and whatever uses libpq",
    "pgraft ctl dsn --format jdbc --read-only": "For reports in Java",
    "pgraft ctl dsn --role standby": "Name a standby that clients may read from",
  },
  options: OPTIONS,
  run: ({ options }, session) => {
    const selectsMember = options.role !== null || options.node !== null;
    return selectsMember ? printMemberAddress(session, options) : printConnectionString(session, options);
  },
});
