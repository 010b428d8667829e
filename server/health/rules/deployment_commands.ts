/**
 * The suggested commands that depend on how a node is deployed: by systemd, by hand, in a container or on Kubernetes.
 *
 * @module
 */
import { quoteShellWord } from "../../../base/mod.ts";
import type { MemberFacts } from "./facts.ts";

const JOIN_TOKEN = "pgraft ctl token join";
const SERVE = "pgraft serve --config FILE";

interface DeploymentCommands {
  /** Starts the nodes. Kubernetes does so automatically, so there the command shows why a pod is not running. */
  readonly start: string;
  readonly restart: string;
  /** Applies a higher limit on open files. For a container, the operator must first change its definition. */
  readonly raiseFileLimit: string;
  readonly addNode: string;
}

/**
 * Returns the commands that act on the given nodes. All are assumed to be deployed like the first, or with systemd if
 * its deployment is unknown.
 */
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
    case "manual": {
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
