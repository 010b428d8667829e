/**
 * Builds the shell commands that findings suggest. They are meant to be pasted, so names are quoted. Words in capitals
 * are placeholders for the operator.
 *
 * @module
 */
import { nodeArgument, quoteIdentifier, quoteShellWord } from "../../../base/mod.ts";
import type { RoleDefault } from "../measure/server_facts.ts";
import type { MemberFacts } from "./facts.ts";

export const EXPLAIN = "pgraft ctl explain";
export const KEEP_SIZE = "pgraft ctl config set max_slot_wal_keep_size=SIZE";

export const FINISH_UPGRADE = "pgraft ctl upgrade finish";
const JOIN_TOKEN = "pgraft ctl join-token";
const SERVE = "pgraft serve --config FILE";

interface DeploymentCommands {
  readonly start: string;
  readonly restart: string;
  readonly raiseFileLimit: string;
  readonly addNode: string;
}

/** Returns the commands for the way that some nodes are deployed. All are assumed to be deployed like the first. */
export function commandsFor(...members: readonly Pick<MemberFacts, "name" | "runs">[]): DeploymentCommands {
  const names = members.map(({ name }) => quoteShellWord(name)).join(" ");
  const onHosts = (command: string): string => `${command}  # on ${names.replaceAll(" ", ", ")}`;

  switch (members[0]?.runs ?? "systemd") {
    case "systemd": {
      const restart = onHosts("sudo systemctl restart pgraft");
      return {
        start: onHosts("sudo systemctl start pgraft"),
        restart,
        raiseFileLimit: `sudo systemctl edit pgraft && ${restart}`,
        addNode: JOIN_TOKEN,
      };
    }
    case "hand": {
      const restart = onHosts(`pgraft stop --config FILE && ${SERVE}`);
      return { start: onHosts(SERVE), restart, raiseFileLimit: `ulimit -n NUMBER && ${restart}`, addNode: JOIN_TOKEN };
    }
    case "container": {
      const up = `docker compose up -d ${names}`;
      return {
        start: up,
        restart: `${up} --force-recreate`,
        raiseFileLimit: up,
        addNode: "docker compose -f compose.yaml up -d",
      };
    }
    case "kubernetes":
      return {
        start: `kubectl describe pod ${names}`,
        restart: `kubectl delete pod ${names}`,
        raiseFileLimit: `kubectl delete pod ${names}`,
        addNode: "helm upgrade RELEASE CHART --reuse-values --set replicas=3",
      };
  }
}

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

export function queryOn({ id, name }: MemberFacts): string {
  return `pgraft ctl query -m ${nodeArgument(id, name)}`;
}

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
