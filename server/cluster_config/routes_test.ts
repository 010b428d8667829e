import { assertEquals } from "@std/assert";
import type { ClusterState } from "../../pg/cluster/mod.ts";
import { idleNode, runOn } from "../../tests/kits/server/node_kit.ts";
import { NO_CALL_DEADLINE } from "../platform/http/call_deadline.ts";
import type { Permission } from "../platform/http/contract.ts";
import type { CallerIdentity } from "../platform/http/permissions.ts";
import { configRoutes, formatConfigAuthor } from "./routes.ts";

const KEY = "AKIA-of-the-archive";
const CONFIG = {
  version: 1,
  parameters: { archive_command: `s3 --key=${KEY}` },
  hba: [],
  cluster: { synchronousMode: "quorum", maximumLagBytes: 0 },
  author: "",
  comment: "",
  atMs: 0,
};
const { ha: HA } = runOn(await idleNode(), {});
HA.state = () => ({ configs: [CONFIG], members: new Map() }) as unknown as ClusterState;

async function textFor(path: string, permission: Permission): Promise<string> {
  const route = configRoutes(HA, () => Promise.reject(new Error("Nothing is changed"))).find((one) =>
    one.method === "GET" && one.path === path
  );
  const answer = await route?.handle({
    request: new Request("http://node/"),
    params: {},
    query: new URLSearchParams(),
    body: "",
    from: "",
    requestId: "",
    deadline: NO_CALL_DEADLINE,
    identity: { caller: "token one", permission },
  });
  return answer?.text ?? "";
}

for (const path of ["/v1/config", "/v1/config/history"]) {
  Deno.test(`${path} shows names to all readers, and values only to administrators`, async () => {
    for (const permission of ["read", "operate", "administer"] as const) {
      const text = await textFor(path, permission);
      assertEquals(text.includes("archive_command"), true, permission);
      assertEquals(text.includes(KEY), permission === "administer", permission);
    }
  });
}

Deno.test("formatConfigAuthor() always includes the authenticated caller", () => {
  const by: CallerIdentity = { caller: "token deploy", permission: "administer" };
  assertEquals(formatConfigAuthor(by, ""), "token deploy");
  assertEquals(formatConfigAuthor(by, "alice"), "alice (token deploy)");
});
