/**
 * Builds the shell commands that findings suggest. They are meant to be pasted, so names are quoted. Words in capitals
 * are placeholders for the operator.
 *
 * @module
 */
import { nodeArgument, quoteIdentifier, quoteShellWord } from "../../../base/mod.ts";
import type { RoleDefault } from "../measure/server_facts.ts";
import type { MemberFacts } from "./facts.ts";

export const EXPLAIN = "pgraft ctl failover status";
/** Limits the WAL that replication slots may retain. */
export const KEEP_SIZE = "pgraft ctl config set max_slot_wal_keep_size=SIZE";

export const FINISH_UPGRADE = "pgraft ctl upgrade finish";

/** The command that shows a member's PostgreSQL log. */
export function serverLog({ id, name }: MemberFacts): string {
  return `pgraft ctl logs ${nodeArgument(id, name)} --postgresql`;
}

/**
 * Says where and as whom to run a command from `queryOn` or `clientOptions`. Both use the Unix socket, because the
 * superuser may have no password.
 */
export function asSuperuser({ name }: MemberFacts): string {
  return `on ${name}, as root or as the node's OS user`;
}

/** The start of a command that runs SQL on a member. The caller appends the shell-quoted statement. */
export function queryOn({ id, name }: MemberFacts): string {
  return `pgraft ctl sql query -m ${nodeArgument(id, name)}`;
}

/** The options with which a client such as psql connects as the superuser. Unknown values become placeholders. */
export function clientOptions({ socketDir, port, superuser = "USER" }: MemberFacts): string {
  return `-h ${quoteShellWord(socketDir ?? "SOCKET_DIRECTORY")} -p ${port ?? "PORT"} -U ${quoteShellWord(superuser)}`;
}

/** The command that doubles a parameter which needs a restart. */
export function doubleParameter(parameter: string, current: number): string {
  return `pgraft ctl config set ${parameter}=${2 * current} && pgraft ctl restart --pending`;
}

/** Formats the scope of a default in the syntax of `ALTER ROLE`. */
export function quoteRoleDefault({ role, database }: RoleDefault): string {
  const roleName = role === null ? "all" : quoteIdentifier(role);
  return database === null ? roleName : `${roleName} in database ${quoteIdentifier(database)}`;
}
