// `ctl config apply` makes a cluster match a YAML file, the manifest. `settingsToSend()` returns the changes to the
// configuration that this takes, in which null resets a setting.

import { assert, assertEquals, assertStringIncludes, assertThrows } from "@std/assert";
import { UPGRADE_API } from "../../../server/upgrade/schemas.ts";
import { fakeProblem, type FakeResponder } from "../../../tests/kits/cli/cli_kit.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { sampleOf } from "../../../tests/kits/server/api/sample_kit.ts";
import { factsWith } from "../../../tests/kits/server/facts_kit.ts";
import { CommandFailure } from "../../framework/failure.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { parseManifest, settingsToSend } from "./manifest.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** The parameter in which `config apply` records the names of the settings that came from the manifest. */
const MANAGED = "pgraft_apply.parameters";

/** The cluster's configuration. An earlier manifest has set the settings that `MANAGED` lists. */
const CONFIG = {
  cluster: { synchronous_mode: "strict", "router.max_lag": "4MB" },
  parameters: { work_mem: "8MB", jit: "off", [MANAGED]: "router.max_lag synchronous_mode work_mem" },
  hba: [{ name: "office", rule: "host all all all reject" }],
};

Deno.test("settingsToSend() leaves a section alone that the manifest omits", () => {
  assertEquals(settingsToSend(CONFIG, parseManifest("{}")), []);
});

Deno.test("settingsToSend() resets the settings that were removed from the manifest, but not one set by hand", () => {
  const changes = settingsToSend(CONFIG, parseManifest("parameters: {}"));

  // jit was set by hand. synchronous_mode stays too, because it cannot be unset.
  assertEquals(Object.fromEntries(changes), { "router.max_lag": null, work_mem: null, [MANAGED]: null });
});

Deno.test("settingsToSend() keeps backup encryption and retention when they are removed from the manifest", () => {
  const config = {
    ...CONFIG,
    cluster: { "backup.encrypt": "true", "backup.keep_for": "90d" },
    parameters: { [MANAGED]: "backup.encrypt backup.keep_for" },
  };

  assertEquals(settingsToSend(config, parseManifest("parameters: {}")), [[MANAGED, null]]);
});

Deno.test("settingsToSend() records parameter names in lower case", () => {
  const changes = settingsToSend(CONFIG, parseManifest("parameters: { TimeZone: UTC, work_mem: 64 }"));

  assertEquals(Object.fromEntries(changes), {
    "router.max_lag": null, // Only the earlier manifest has it.
    work_mem: "64",
    timezone: "UTC",
    [MANAGED]: "timezone work_mem",
  });
});

Deno.test("settingsToSend() replaces all HBA rules with those of the manifest", () => {
  const changes = settingsToSend(CONFIG, parseManifest("hba: [first rule, second rule]"));

  assertEquals(Object.fromEntries(changes), {
    "hba.office": null,
    "hba.applied_1": "first rule",
    "hba.applied_2": "second rule",
    hba_order: "applied_1,applied_2",
  });
});

const INVALID_MANIFESTS = [
  { name: "an empty file", manifest: "", problem: "the input is empty" },
  { name: "malformed YAML", manifest: "a: [", problem: "Invalid YAML" },
  { name: "an unknown key", manifest: "node: [a]", problem: "node: unknown key" },
  { name: "an empty list of nodes", manifest: "nodes: []", problem: "nodes: must not be empty" },
  { name: "an empty list of HBA rules", manifest: "hba: []", problem: "hba: must not be empty" },
  { name: "a minor version in upgrade_to", manifest: "upgrade_to: 18.1", problem: "upgrade_to: Invalid integer" },
  {
    name: "a password in plain text",
    manifest: "users: { a: { password: b } }",
    problem: "users.a.password: unknown key",
  },
  { name: "a list as a parameter's value", manifest: "parameters: { a: [1] }", problem: "parameters.a: Invalid type" },
];

for (const { name, manifest, problem } of INVALID_MANIFESTS) {
  Deno.test(`parseManifest() rejects ${name}`, async (t) => {
    const error = assertThrows(() => parseManifest(manifest), CommandFailure);

    assertStringIncludes(error.text, problem);
    await assertWording(t, error.message);
  });
}

/** Applies a manifest from standard input. */
const APPLY = ["config", "apply", "-", "--yes"];

/** The stage of an upgrade that has succeeded: the new version accepts connections. */
const UPGRADED = "open";

/** The API's response for an upgrade from 17 to 18 at this stage, or for none. */
function upgradeResponse(stage: string | null): Response {
  const upgrade = stage && { number: 1, stage, from: 17, to: 18, dry_run: false, analyzed: true };
  return Response.json(sampleOf(UPGRADE_API["GET /v1/upgrade"].response, { upgrade }));
}

/** Applies "upgrade_to: 18" to a cluster that runs `version`, and whose last upgrade, if any, is at `lastUpgrade`. */
async function applyUpgradeTo18(
  { version, lastUpgrade = null }: { version: string; lastUpgrade?: string | null },
): Promise<{ code: number; upgradesStarted: number }> {
  const otherRoutes = fakeRoutes({ "GET /v1/cluster": { ...factsWith({ postgres: version }), findings: [] } });
  let stage = lastUpgrade;
  const node: FakeResponder = (request, count) => {
    if (request.path !== "/v1/upgrade") return otherRoutes(request, count);
    const response = upgradeResponse(stage);
    // Whichever upgrade the command starts or follows has succeeded by its next request.
    stage = UPGRADED;
    return response;
  };

  const { code, seen } = await ctl(APPLY, node, { input: "upgrade_to: 18" });
  return { code, upgradesStarted: seen.filter(({ method }) => method === "POST").length };
}

Deno.test("config apply upgrades a cluster that is older than upgrade_to", async () => {
  assertEquals(await applyUpgradeTo18({ version: "17.10" }), { code: 0, upgradesStarted: 1 });
});

Deno.test("config apply passes upgrade_trusted_owners to the upgrade", async () => {
  const otherRoutes = fakeRoutes({ "GET /v1/cluster": { ...factsWith({ postgres: "17.10" }), findings: [] } });
  const node: FakeResponder = (request, count) =>
    request.path === "/v1/upgrade" ? upgradeResponse(UPGRADED) : otherRoutes(request, count);

  const { seen } = await ctl(APPLY, node, { input: "upgrade_to: 18\nupgrade_trusted_owners: [app]" });

  assertEquals(seen.find(({ method }) => method === "POST")?.body, { to: "18", trusted_owners: ["app"], author: "" });
});

Deno.test("config apply retries a failed upgrade", async () => {
  assertEquals(await applyUpgradeTo18({ version: "17.10", lastUpgrade: "failed" }), { code: 0, upgradesStarted: 1 });
});

Deno.test("config apply follows an upgrade that an earlier run began", async () => {
  assertEquals(await applyUpgradeTo18({ version: "17.10", lastUpgrade: "preparing" }), { code: 0, upgradesStarted: 0 });
});

Deno.test("config apply leaves a cluster alone that has reached upgrade_to", async () => {
  assertEquals(await applyUpgradeTo18({ version: "18.6", lastUpgrade: UPGRADED }), { code: 0, upgradesStarted: 0 });
});

Deno.test("config apply leaves a cluster alone that is newer than upgrade_to", async () => {
  assertEquals(await applyUpgradeTo18({ version: "19.1" }), { code: 0, upgradesStarted: 0 });
});

Deno.test("config apply fails instead of repeating an upgrade that was rolled back", async () => {
  const result = await applyUpgradeTo18({ version: "17.10", lastUpgrade: "rolled_back" });

  assertEquals(result, { code: 1, upgradesStarted: 0 });
});

Deno.test("config apply removes the old primary even if an unintended node took over", async () => {
  // A healthy cluster of three nodes, whose first is the primary. The manifest below leaves that one out.
  const cluster = { ...factsWith({}), findings: [] };
  const { primary, members: [oldPrimary, target, other] } = cluster;
  assert(primary && oldPrimary && target && other);
  const node: FakeResponder = ({ method, path }) => {
    if (method === "GET") return Response.json(cluster);
    // The switchover is reported as failed, because `other` has become the primary instead of `target`.
    if (path === "/v1/switchover") cluster.primary = { ...primary, id: other.id };
    // The removal is refused too. All that matters is that it is requested.
    return fakeProblem(409, "conflict");
  };

  const { seen } = await ctl(APPLY, node, { input: `nodes: [${target.name}, ${other.name}]` });

  const changes = seen.filter(({ method }) => method !== "GET");
  const routes = changes.map(({ method, path }) => `${method} ${path.replace(/\?.*/, "")}`);
  assertEquals(routes, ["POST /v1/switchover", `DELETE /v1/nodes/${oldPrimary.id}`]);
});
