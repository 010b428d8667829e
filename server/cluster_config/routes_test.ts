import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import type { ClusterState } from "../../pg/cluster/mod.ts";
import { idleNode, runOn } from "../../tests/kits/server/node_kit.ts";
import { NO_CALL_DEADLINE } from "../platform/http/call_deadline.ts";
import type { Permission } from "../platform/http/contract.ts";
import type { CallerIdentity } from "../platform/http/permissions.ts";
import { configRoutes, formatConfigAuthor } from "./routes.ts";

/** A credential inside a parameter's value. */
const SECRET = "AKIA-of-the-archive";
const CONFIG = {
  version: 1,
  parameters: { archive_command: `s3 --key=${SECRET}` },
  hba: [],
  cluster: { synchronousMode: "quorum", maximumLagBytes: 0 },
  author: "",
  comment: "",
  atMs: 0,
};
// The routes read a cluster state that has only this configuration.
const { ha: HA } = runOn(await idleNode(), {});
HA.state = () => ({ configs: [CONFIG], members: new Map() }) as unknown as ClusterState;

/** Calls the handler of `GET path` with a token that has `permission`, and returns the response's body. */
async function getAs(path: string, permission: Permission): Promise<string> {
  const route = configRoutes(HA, () => Promise.reject(new Error("Nothing is changed"))).find((candidate) =>
    candidate.method === "GET" && candidate.path === path
  );

  const response = await route?.handle({
    request: new Request("http://node/"),
    params: {},
    query: new URLSearchParams(),
    body: "",
    from: "",
    requestId: "",
    deadline: NO_CALL_DEADLINE,
    identity: { caller: "token one", permission },
  });
  return response?.text ?? "";
}

for (const path of ["/v1/config", "/v1/config/history"]) {
  Deno.test(`GET ${path} shows an administrator the values of parameters`, async () => {
    const text = await getAs(path, "administer");

    assertStringIncludes(text, "archive_command");
    assertStringIncludes(text, SECRET);
  });

  for (const permission of ["read", "operate"] as const) {
    Deno.test(`GET ${path} shows only the names of parameters with the permission to ${permission}`, async () => {
      const text = await getAs(path, permission);

      assertStringIncludes(text, "archive_command");
      assert(!text.includes(SECRET));
    });
  }
}

const DEPLOY_TOKEN: CallerIdentity = { caller: "token deploy", permission: "administer" };

Deno.test("formatConfigAuthor() names the authenticated caller if no author is given", () => {
  assertEquals(formatConfigAuthor(DEPLOY_TOKEN, ""), "token deploy");
});

Deno.test("formatConfigAuthor() adds the authenticated caller to a given author", () => {
  assertEquals(formatConfigAuthor(DEPLOY_TOKEN, "alice"), "alice (token deploy)");
});
