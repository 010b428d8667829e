import { assertEquals, assertStringIncludes } from "@std/assert";
import type { FindingJson } from "../../../server/status/finding_schemas.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { authorityFileOf } from "../../kits/postgres/mod.ts";
import { withSessionCluster } from "../../kits/postgres/session_kit.ts";

/** What the simulated router sends: it never acknowledges the primary's stop, and requests the longest delay. */
const STUCK_POLL = {
  router: "stuck",
  levels: { min: 1, max: 1000 },
  sequence: 1,
  version: "",
  confirm: false,
  follows: false,
  report: { stop: null, stage: "holding", patienceMs: 231_000 },
  answers: [],
};

Deno.test("the status names a standalone router that delays a switchover, until its token is revoked", () =>
  withSessionCluster({}, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    const { agent } = primary;
    const { token } = JSON.parse(await runCtl(cluster, "token create stuck --permission route --json"));
    using client = Deno.createHttpClient({ caCerts: [await Deno.readTextFile(authorityFileOf(agent))] });

    const poll = async (): Promise<number> => {
      const response = await fetch(`https://${agent.api}/v1/routers/poll`, {
        client,
        method: "POST",
        headers: { authorization: `Bearer ${token}` },
        body: JSON.stringify(STUCK_POLL),
      });
      await response.body?.cancel();
      return response.status;
    };

    const delayFindings = async (): Promise<FindingJson[]> => {
      const { findings }: ClusterJson = JSON.parse((await tryCtl(cluster, "health --json")).out);
      return findings.filter(({ code }) => code === "router_delay");
    };

    await until(async () => await poll() === 200 || null, { what: "the token is accepted" });

    const switchover = tryCtl(cluster, "switchover --yes");
    const findings = await until(async () => {
      await poll();
      const found = await delayFindings();
      return found.length > 0 ? found : null;
    }, { what: "a finding names the router", timeoutMs: 60_000 });
    assertEquals(findings.length, 1);
    assertStringIncludes(JSON.stringify(findings), "127.0.0.1 (token stuck)");

    await runCtl(cluster, "token revoke stuck --yes");
    await switchover;
    assertEquals((await cluster.settled()).epoch, epoch + 1);
    await until(async () => (await delayFindings()).length === 0 || null, { what: "the finding is cleared" });
  }));
