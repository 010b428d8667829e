/**
 * The cluster on which "Healthy" is tested: three voters, a read replica, and an application's host with a standalone
 * router. All timeouts have their defaults.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { present } from "../../base/mod.ts";
import { verdictOf } from "../../cli/ctl/observe/status.ts";
import { type Host, PORTS } from "../incidents/testbed/host.ts";
import { type Router, routerOf } from "../incidents/testbed/router.ts";
import { GATEWAY, Testbed, waitFor } from "../incidents/testbed/testbed.ts";
import { saysHealthy } from "../incidents/verdict.ts";
import { REPOSITORY_ROOT } from "../kits/repository.ts";

const VOTERS = 3;
const REPLICA_ID = VOTERS + 1;
const LOG_DIRECTORY = "dist/health";

/** As in the quick start's table of ports, the nodes' routers are open only to applications without their own. */
function closeRouterPorts(host: Host): Promise<string> {
  const ports = `{ ${PORTS.readWrite}, ${PORTS.readOnly} }`;
  return host.sh(`nft 'table inet guide {
    chain input { type filter hook input priority 0; iif != lo ip saddr != ${GATEWAY} tcp dport ${ports} drop; }
  }'`);
}

/** The process must have private network and mount namespaces. */
export class Deployment implements AsyncDisposable {
  readonly testbed = new Testbed({
    size: REPLICA_ID,
    initFlags: (host) => host.id === REPLICA_ID ? "--replica" : "",
    prepare: closeRouterPorts,
  });

  async start(): Promise<void> {
    await this.testbed.start();
    await this.testbed.addRouter(await this.testbed.addHost(), await this.testbed.primary());
    await this.untilHealthy();
  }

  get voters(): Host[] {
    return this.testbed.hosts.slice(0, VOTERS);
  }

  get replica(): Host {
    return present(this.testbed.hosts[VOTERS], "the replica");
  }

  get application(): Router {
    return present(this.testbed.standaloneRouters[0], "the application's router");
  }

  get routers(): Router[] {
    return [...Array.from(this.testbed.nodes, routerOf), ...this.testbed.standaloneRouters];
  }

  /** Throws unless every node says "Healthy", all but the primary are streaming, and every router's probe passes. */
  async assertHealthy(): Promise<void> {
    const { nodes } = this.testbed;
    for (const node of nodes) {
      const status = present(await node.status(), `a response from ${node.name}`);
      if (!saysHealthy(status)) {
        throw new Error(`${node.name} says "${verdictOf(status)}": ${status.findings.map(({ code }) => code)}`);
      }
      const streaming = status.members.filter(({ state }) => state === "streaming");
      assertEquals(streaming.length, nodes.size - 1, `the streaming nodes, according to ${node.name}`);
    }
    for (const router of this.routers) {
      if (!await router.isReady()) throw new Error(`The probe of ${router.name} fails`);
    }
  }

  async untilHealthy(timeoutMs?: number): Promise<void> {
    await waitFor("everything is healthy", () => this.assertHealthy().then(() => true), timeoutMs);
  }

  /** Saves the logs of all hosts, and the nodes' statuses. Returns the directory, relative to the repository. */
  async saveLogs(name: string): Promise<string> {
    const directory = join(LOG_DIRECTORY, name);
    const save = (file: string, text: string): Promise<void> =>
      Deno.writeTextFile(join(REPOSITORY_ROOT, directory, file), text);
    await Deno.mkdir(join(REPOSITORY_ROOT, directory), { recursive: true });
    for (const host of this.testbed.hosts) {
      await save(`${host.name}.pgraft.log`, host.log());
      await save(`${host.name}.postgresql.log`, host.serverLog());
      await save(`${host.name}.status.json`, JSON.stringify(await host.status(), null, 2));
    }
    return directory;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.testbed[Symbol.asyncDispose]();
  }
}
