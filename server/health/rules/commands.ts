/**
 * Builds the shell commands that findings suggest. They are meant to be pasted, so names are quoted. Words in capitals
 * are placeholders for the operator.
 *
 * @module
 */
import { commandWord, nodeArgument, quoteIdentifier } from "../../../base/mod.ts";
import type { RoleDefault } from "../measure/server_facts.ts";
import type { MemberFacts } from "./facts.ts";

export const EXPLAIN = "pgraft ctl explain";
export const KEEP_SIZE = "pgraft ctl config set max_slot_wal_keep_size=SIZE";

/** The commands that depend on what starts some members. */
export function commandsFor(
  ...members: readonly Pick<MemberFacts, "name" | "runs">[]
): Record<"start" | "restart" | "files" | "grow", string> {
  const word = members.map(({ name }) => commandWord(name)).join(" ");
  const there = (command: string) => `${command}  # on ${word.replaceAll(" ", ", ")}`;
  const [grow, serve] = ["pgraft ctl join-token", "pgraft serve --config FILE"];
  const [systemd, up] = [there("sudo systemctl restart pgraft"), `docker compose up -d ${word}`];
  const restart = there(`pgraft stop --config FILE && ${serve}`);
  return {
    systemd: {
      start: there("sudo systemctl start pgraft"),
      restart: systemd,
      files: `sudo systemctl edit pgraft && ${systemd}`,
      grow,
    },
    hand: { start: there(serve), restart, files: `ulimit -n NUMBER && ${restart}`, grow },
    container: {
      start: up,
      restart: `${up} --force-recreate`,
      files: up,
      grow: "docker compose -f compose.yaml up -d",
    },
    kubernetes: {
      start: `kubectl describe pod ${word}`,
      restart: `kubectl delete pod ${word}`,
      files: `kubectl delete pod ${word}`,
      grow: "helm upgrade RELEASE CHART --reuse-values --set replicas=3",
    },
  }[members[0]?.runs ?? "systemd"];
}

export function serverLog({ id, name }: MemberFacts): string {
  return `pgraft ctl logs ${nodeArgument(id, name)} --postgresql`;
}

/** The superuser may have no password. It can always log in over the socket, which the next two functions use. */
export function asSuperuser({ name }: MemberFacts): string {
  return `on ${name}, as root or as the node's OS user`;
}

export function queryOn({ id, name }: MemberFacts): string {
  return `pgraft ctl query -m ${nodeArgument(id, name)}`;
}

export function clientOptions({ socketDir, port, superuser = "USER" }: MemberFacts): string {
  return `-h ${commandWord(socketDir ?? "SOCKET_DIRECTORY")} -p ${port ?? "PORT"} -U ${commandWord(superuser)}`;
}

export function doubleParameter(parameter: string, now: number): string {
  return `pgraft ctl config set ${parameter}=${2 * now} && pgraft ctl restart --pending`;
}

/** Whom a default is for, in the words of `ALTER ROLE`. */
export function quoteRoleDefault({ role, database }: RoleDefault): string {
  return (role === null ? "all" : quoteIdentifier(role)) +
    (database === null ? "" : ` in database ${quoteIdentifier(database)}`);
}
