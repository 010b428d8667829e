import { assertEquals, assertThrows } from "@std/assert";
import { UPGRADE_API } from "../../../server/upgrade/schemas.ts";
import { fakeProblem } from "../../../tests/kits/cli/cli_kit.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { sampleOf } from "../../../tests/kits/server/api/sample_kit.ts";
import { factsWith } from "../../../tests/kits/server/facts_kit.ts";
import { CommandFailure } from "../../framework/failure.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { parseManifest, settingsToSend } from "./manifest.ts";

const assertWording = wordingOf(import.meta.url);

/** The parameter in which `config apply` records the settings that it manages. */
const APPLIED = "pgraft_apply.parameters";
const CONFIG = {
  cluster: { synchronous_mode: "strict", "router.max_lag": "4MB" },
  parameters: { work_mem: "8MB", jit: "off", [APPLIED]: "router.max_lag synchronous_mode work_mem" },
  hba: [{ name: "office", rule: "host all all all reject" }],
};

for (
  const [behavior, file, sent] of [
    ["a section that the file omits is unchanged", "{}", {}],
    ["a parameter removed from the file is reset, but one set by hand is kept", "parameters: {}", {
      "router.max_lag": null,
      work_mem: null,
      [APPLIED]: null,
    }],
    ["parameter names are recorded in lower case", "parameters: { TimeZone: UTC, work_mem: 64 }", {
      "router.max_lag": null,
      work_mem: "64",
      timezone: "UTC",
      [APPLIED]: "timezone work_mem",
    }],
    ["the file's HBA rules replace all others", "hba: [a, b]", {
      "hba.office": null,
      "hba.applied_1": "a",
      "hba.applied_2": "b",
      hba_order: "applied_1,applied_2",
    }],
  ] as const
) {
  Deno.test(`ctl config apply: ${behavior}`, () =>
    assertEquals<unknown>(Object.fromEntries(settingsToSend(CONFIG, parseManifest(file))), sent));
}

Deno.test("ctl config apply keeps backup encryption and retention when they are removed from the file", () => {
  const cluster = { "backup.encrypt": "true", "backup.keep_for": "90d" };
  const config = { ...CONFIG, cluster, parameters: { [APPLIED]: Object.keys(cluster).join(" ") } };

  assertEquals(settingsToSend(config, parseManifest("parameters: {}")), [[APPLIED, null]]);
});

for (
  const file of [
    "",
    "a: [",
    "node: [a]",
    "nodes: []",
    "hba: []",
    "upgrade_to: 18.1",
    "users: { a: { password: b } }",
    "parameters: { a: [1] }",
  ]
) {
  Deno.test(`ctl config apply refuses the file "${file}"`, async (t) => {
    await assertWording(t, assertThrows(() => parseManifest(file), CommandFailure).message);
  });
}

const UPGRADES: [behavior: string, version: string, previousStage: string | null, posts: number, code: number][] = [
  ["upgrades an older cluster", "17.10", null, 1, 0],
  ["retries a failed upgrade", "17.10", "failed", 1, 0],
  ["follows an upgrade that an earlier run began", "17.10", "preparing", 0, 0],
  ["leaves a cluster of that version alone", "18.6", "open", 0, 0],
  ["leaves a newer cluster alone", "19.1", null, 0, 0],
  ["does not repeat an upgrade that was rolled back", "17.10", "rolled_back", 0, 1],
];

for (const [behavior, version, previousStage, posts, code] of UPGRADES) {
  Deno.test(`ctl config apply with upgrade_to ${behavior}`, async () => {
    const upgradeAt = (stage: string | null): object =>
      sampleOf(UPGRADE_API["GET /v1/upgrade"].response, {
        upgrade: stage && { number: 1, stage, from: 17, to: 18, dry_run: false, analyzed: true },
      });

    // The first response shows the earlier upgrade, and later ones a completed upgrade.
    const upgradeResponses = [upgradeAt(previousStage)];
    const otherRoutes = fakeRoutes({ "GET /v1/cluster": { ...factsWith({ postgres: version }), findings: [] } });
    const result = await ctl(
      ["config", "apply", "-", "--yes"],
      (request, count) =>
        request.path === "/v1/upgrade"
          ? Response.json(upgradeResponses.pop() ?? upgradeAt("open"))
          : otherRoutes(request, count),
      { input: "upgrade_to: 18" },
    );

    assertEquals(
      [result.seen.filter(({ method }) => method === "POST").length, result.code],
      [posts, code],
      result.err,
    );
  });
}

Deno.test("ctl config apply removes the old primary even if a node other than the switchover target took over", async () => {
  const cluster = { ...factsWith({}), findings: [] };
  const [oldPrimary, target, other] = cluster.members;
  const result = await ctl(["config", "apply", "-", "--yes"], ({ method }) => {
    if (method === "GET") return Response.json(cluster);
    if (method === "POST") cluster.primary = cluster.primary && { ...cluster.primary, id: other?.id ?? 0 };
    return fakeProblem(409, "conflict");
  }, { input: `nodes: [${target?.name}, ${other?.name}]` });
  const changes = result.seen.filter(({ method }) => method !== "GET").map(({ path }) => path.split("?")[0]);

  assertEquals(changes, ["/v1/switchover", `/v1/nodes/${oldPrimary?.id}`]);
});
