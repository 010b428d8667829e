/**
 * Tests the Helm chart by rendering it, without a Kubernetes cluster.
 *
 * @module
 */
import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { loadAll } from "js-yaml";
import postgres from "postgres";
import { present } from "../../base/mod.ts";
import { stagingFolder } from "../../deploy/packaging/tools.ts";
import { needing, runTool } from "../kits/programs.ts";
import { REPOSITORY_ROOT } from "../kits/repository.ts";
import { MANIFEST_FILE, renderManifest } from "../tools/docs/manifest.ts";

const NEEDS_REPOSITORY = "set backup.repository";
const UNKNOWN_USER = "not in users";

/** Renders the chart with the values in the syntax of `--set`. */
function template(values: string, release = "db"): Promise<string> {
  return runTool(["helm", "template", release, "deploy/chart", `--set=${values}`], { cwd: REPOSITORY_ROOT });
}

Deno.test(
  needing("the plain manifest matches the chart (regenerate it with deno task docs manifest)", "helm"),
  async () => {
    assertEquals(await Deno.readTextFile(MANIFEST_FILE), await renderManifest());
  },
);

Deno.test(needing("the chart rejects invalid or contradictory values with a hint", "helm"), async () => {
  for (
    const [values, hint] of Object.entries({
      "replicas=2": "set replicas to 3",
      "replica=3": "replica",
      "upgradeTo=18.1": "upgradeTo",
      "resources.limits=null": "limits",
      "users.postgres.database=app": "is reserved",
      "users.shop.database=shop": "not in databases",
      "databases.shop.owner=shop": UNKNOWN_USER,
      "users=null": UNKNOWN_USER,
      "users.APP.database=app": "would share the Secret",
      "existingSecret=own": "set users.app.passwordSecret",
      "restore.to=latest": NEEDS_REPOSITORY,
      "backup.settings.keep_for=30d": NEEDS_REPOSITORY,
      "backup.repository=/mnt": "set backup.claimName",
      "backup.repository=s3://a/b,backup.claimName=a": "remove backup.claimName",
      "restore.options={--allow-short}": "set restore.to",
      "tls.secretName=own,router.replicas=0": "set router.replicas",
      "existingSecret=a,users.app.passwordSecret=b,pgbouncer.enabled=true": "set tls.secretName",
      "resources.requests.memory=1100M": "lower resources.requests.memory",
      "resources.limits.cpu=0.25": "lower resources.requests.cpu",
      "router.resources.limits.memory=100Mi": "lower router.resources.requests.memory",
      "storage.size=null": "size",
      "storage.wal.storageClass=fast": "set storage.wal.size",
      "backup.repository=s3://a/b,backup.settings.repository=s3://c/d": "remove backup.settings.repository",
      "networkPolicy.enabled=false,networkPolicy.clients[0].ipBlock.cidr=10.0.0.0/8": "set networkPolicy.enabled",
      "monitoring.rules=true": "set monitoring.podMonitor",
    })
  ) await assertRejects(() => template(values), Error, hint);

  await assertRejects(() => template("replicas=3", "my.db"), Error, "host names");
});

Deno.test(
  needing("upgradeTo changes only the job, and a new image alone triggers no upgrade", "helm"),
  async () => {
    const values = "existingSecret=a,users.app.passwordSecret=b,image.tag=17-18";
    const [withoutUpgrade, withUpgrade] = [await template(values), await template(`${values},upgradeTo=18`)];

    assertEquals([withoutUpgrade.includes("upgrade_to"), withUpgrade.includes("upgrade_to")], [false, true]);
    assertEquals(withUpgrade.replace(/^ *upgrade_to: 18\n/m, ""), withoutUpgrade);
  },
);

Deno.test(
  needing("a memory limit alone sets a server's memory, with no conflicting default request", "helm"),
  async () => {
    assertStringIncludes(
      await template("resources.limits.memory=512Mi"),
      'resources: {"limits":{"memory":"512Mi"},"requests":{"cpu":"500m"}}',
    );
  },
);

Deno.test(
  needing("a user's URIs have no option that a driver without libpq would send to the server", "helm"),
  async () => {
    const objects = loadAll(await template("pgbouncer.enabled=true")) as (RenderedSecret | null)[];
    const { data } = present(objects.find((object) => object?.metadata.name === "db-app"), "the user's Secret");

    for (const key of ["uri", "ro-uri", "pool-uri"]) {
      const { connection, ssl } = postgres(atob(present(data[key], key))).options;
      assertEquals([Object.keys(connection), ssl], [["application_name"], "require"], key);
    }
  },
);

interface RenderedSecret {
  readonly metadata: { readonly name: string };
  readonly data: Readonly<Record<string, string>>;
}

Deno.test(needing("the chart accepts a request up to its limit, in any unit", "helm"), async () => {
  await template("resources.requests.memory=1024Mi,resources.limits.cpu=0.5");
  await template("resources.requests.memory=1e9,resources.requests.cpu=700m,resources.limits.cpu=0.7");
  await template("resources.requests=null,router.resources=null");
});

interface RenderedJob {
  readonly metadata: { readonly name: string };
  readonly spec: { readonly template: { readonly spec: { readonly containers: readonly { args: string[] }[] } } };
}

Deno.test(
  needing("the shrink job applies only if a surplus member exists or the members cannot be listed", "helm"),
  async () => {
    const objects = loadAll(await template("replicas=4")) as (RenderedJob | null)[];
    const job = objects.find((object) => object?.metadata.name === "db-shrink");
    const [_shell, _flags, script] = job?.spec.template.spec.containers[0]?.args ?? [];

    // Four replicas are db-0 to db-3. The stubs print "applied" if the script runs `pgraft ctl … apply`.
    for (
      const [listMembers, expected] of [
        [`echo '"db-0" "db-1" "db-2"'`, ""],
        [`echo '"db-0" "db-1" "db-2" "db-3" "db-4"'`, "applied"],
        [`echo '"db-0" "db-1" "db-2" "db-3" "db-5"'`, "applied"],
        ["false", "applied"],
      ]
    ) {
      const stubs = `getent() { :; }; pgraft() { if [ $3 = apply ]; then echo applied; else ${listMembers}; fi; }`;
      assertEquals(await runTool(["bash", "-ec", `${stubs}\n${script}`]), expected, listMembers);
    }
  },
);

Deno.test(needing("a release's chart has the release's version, and uses only its image", "helm"), async () => {
  await using folder = await stagingFolder();
  const image = "localhost:5000/owner/pgraft:1.2.0-rc.1-pg17";
  await runTool([".ci/chart", "1.2.0-rc.1", image, folder.path], { cwd: REPOSITORY_ROOT });
  const chart = `${folder.path}/pgraft-chart-1.2.0-rc.1.tgz`;

  const about = await runTool(["helm", "show", "chart", chart]);
  assertEquals(about.match(/^(appV|v)ersion: .*/gm), ["appVersion: 1.2.0-rc.1", "version: 1.2.0-rc.1"]);

  const objects = await runTool(["helm", "template", "db", chart]);
  assertEquals(new Set(objects.match(/(?<= image: ").*(?=")/g)), new Set([image]));
});
