/**
 * Tests the Helm chart by rendering it, without a Kubernetes cluster. The release is called `db`, so its database
 * servers are the pods db-0, db-1 and so on. By default there are three, and one user and database, both called `app`.
 * `assertRejected(values, hint)` renders with `--set=values`, and expects an error that contains the hint.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals, assertNotMatch, assertStringIncludes } from "@std/assert";
import { loadAll } from "js-yaml";
import postgres from "postgres";
import { present } from "../../base/mod.ts";
import { stagingFolder } from "../../deploy/packaging/tools.ts";
import { needing, runTool, tryTool } from "../kits/programs.ts";
import { REPOSITORY_ROOT } from "../kits/repository.ts";
import { MANIFEST_FILE, renderManifest } from "../tools/docs/manifest.ts";

interface RenderedObject {
  readonly metadata: { readonly name: string };
}

interface RenderedSecret extends RenderedObject {
  readonly data: Readonly<Record<string, string>>;
}

interface RenderedJob extends RenderedObject {
  readonly spec: { readonly template: { readonly spec: { readonly containers: readonly { args: string[] }[] } } };
}

/** Secrets that the user provides. Generated ones would make every rendering different. */
const OWN_SECRETS = "existingSecret=a,users.app.passwordSecret=b";
const RELEASE_VERSION = "1.2.0-rc.1";
const RELEASE_IMAGE = "localhost:5000/owner/pgraft:1.2.0-rc.1-pg17";

helmTest("the plain manifest matches the chart (regenerate it with deno task docs manifest)", async () => {
  const committed = await Deno.readTextFile(MANIFEST_FILE);

  assertEquals(committed, await renderManifest());
});

helmTest("the chart rejects two servers, which tolerate no failure", async () => {
  await assertRejected("replicas=2", "set replicas to 3");
});

helmTest("the chart rejects a misspelled key", async () => {
  await assertRejected("replica=3", "replica");
});

helmTest("the chart rejects an upgrade to anything but a major version", async () => {
  await assertRejected("upgradeTo=18.1", "upgradeTo");
});

helmTest("the chart rejects the removal of a required value", async () => {
  await assertRejected("resources.limits=null", "limits");
  await assertRejected("storage.size=null", "size");
});

helmTest("the chart rejects a release name that cannot be part of a host name", async () => {
  await assertRejected("replicas=3", "host names", { release: "my.db" });
});

helmTest("the chart rejects a user with the superuser's name", async () => {
  await assertRejected("users.postgres.database=app", "is reserved");
});

helmTest("the chart rejects users whose names differ only in case", async () => {
  // The user `app` exists by default.
  await assertRejected("users.APP.database=app", "would share the Secret");
});

helmTest("the chart rejects a reference to a database or user that is not declared", async () => {
  await assertRejected("users.shop.database=shop", "not in databases");
  await assertRejected("databases.shop.owner=shop", "not in users");
  // The default database still has the owner `app`.
  await assertRejected("users=null", "not in users");
});

helmTest("the chart names the value that another one requires", async () => {
  await assertRejected("existingSecret=own", "set users.app.passwordSecret");
  await assertRejected(`${OWN_SECRETS},pgbouncer.enabled=true`, "set tls.secretName");
  await assertRejected("tls.secretName=own,router.replicas=0", "set router.replicas");
  await assertRejected("restore.to=latest", "set backup.repository");
  await assertRejected("restore.options={--allow-short}", "set restore.to");
  await assertRejected("backup.settings.keep_for=30d", "set backup.repository");
  await assertRejected("backup.repository=/mnt", "set backup.claimName");
  await assertRejected("storage.wal.storageClass=fast", "set storage.wal.size");
  await assertRejected("monitoring.rules=true", "set monitoring.podMonitor");
  await assertRejected(
    "networkPolicy.enabled=false,networkPolicy.clients[0].ipBlock.cidr=10.0.0.0/8",
    "set networkPolicy.enabled",
  );
});

helmTest("the chart rejects a second location for backups beside an S3 repository", async () => {
  await assertRejected("backup.repository=s3://a/b,backup.claimName=a", "remove backup.claimName");
  await assertRejected(
    "backup.repository=s3://a/b,backup.settings.repository=s3://c/d",
    "remove backup.settings.repository",
  );
});

// By default a server is limited to 1Gi of memory (1074M), and requests 500m of CPU. A router requests 128Mi.
helmTest("the chart rejects a resource request above its limit", async () => {
  await assertRejected("resources.requests.memory=1100M", "lower resources.requests.memory");
  await assertRejected("resources.limits.cpu=0.25", "lower resources.requests.cpu");
  await assertRejected("router.resources.limits.memory=100Mi", "lower router.resources.requests.memory");
});

// `render()` throws if the chart rejects the values. The defaults are a limit of 1Gi and a request of 500m.
helmTest("the chart accepts a resource request up to its limit, in any unit", async () => {
  await render("resources.requests.memory=1024Mi,resources.limits.cpu=0.5");
  await render("resources.requests.memory=1e9,resources.requests.cpu=700m,resources.limits.cpu=0.7");
});

helmTest("the chart accepts the removal of resource requests", async () => {
  await render("resources.requests=null,router.resources=null");
});

helmTest("a memory limit alone sets a server's memory, with no conflicting default request", async () => {
  const rendered = await render("resources.limits.memory=512Mi");

  // The CPU request is the default. Kubernetes takes a missing memory request from the limit.
  assertStringIncludes(rendered, 'resources: {"limits":{"memory":"512Mi"},"requests":{"cpu":"500m"}}');
});

helmTest("an image with two major versions of PostgreSQL triggers no upgrade by itself", async () => {
  const rendered = await render(`${OWN_SECRETS},image.tag=17-18`);

  assertNotMatch(rendered, /upgrade_to/);
});

helmTest("upgradeTrustedOwners reaches the job", async () => {
  const rendered = await render(`${OWN_SECRETS},upgradeTo=18,upgradeTrustedOwners={app}`);

  assertMatch(rendered, /upgrade_trusted_owners:\n +- app\n/);
});

helmTest("upgradeTo adds one line for the job, and so restarts no pod", async () => {
  const before = await render(`${OWN_SECRETS},image.tag=17-18`);

  const after = await render(`${OWN_SECRETS},image.tag=17-18,upgradeTo=18`);

  assertStringIncludes(after, "upgrade_to");
  assertEquals(after.replace(/^ *upgrade_to: 18\n/m, ""), before);
});

helmTest("a driver without libpq understands every option in a user's URIs", async () => {
  const { data } = await renderObject<RenderedSecret>("db-app", "pgbouncer.enabled=true");

  for (const key of ["uri", "ro-uri", "pool-uri"]) {
    const { options } = postgres(atob(present(data[key], key)));
    // postgres.js would send any option that it does not know to the server, beside its own application_name.
    assertEquals(Object.keys(options.connection), ["application_name"], key);
    assertEquals(options.ssl, "require", key);
  }
});

// The shrink job runs before an upgrade, here to four servers, db-0 to db-3. It applies the new list of members, which
// removes any others. `listMembers` is a shell command that stands in for listing the current ones.
helmTest("the shrink job does nothing if no member is surplus", async () => {
  assertEquals(await shrinkJobApplies({ listMembers: `echo '"db-0" "db-1" "db-2"'` }), false);
});

helmTest("the shrink job applies if any member is beyond the last server, db-3", async () => {
  assertEquals(await shrinkJobApplies({ listMembers: `echo '"db-0" "db-1" "db-2" "db-3" "db-4"'` }), true);
  assertEquals(await shrinkJobApplies({ listMembers: `echo '"db-0" "db-1" "db-2" "db-3" "db-5"'` }), true);
});

helmTest("the shrink job applies if the members cannot be listed", async () => {
  assertEquals(await shrinkJobApplies({ listMembers: "false" }), true);
});

helmTest("a packaged chart has the version of pgraft's release", async () => {
  await using folder = await stagingFolder();
  const chart = await packageChart(folder.path);

  const about = await runTool(["helm", "show", "chart", chart]);

  const versionLines = about.match(/^(appVersion|version): .*/gm);
  assertEquals(versionLines, [`appVersion: ${RELEASE_VERSION}`, `version: ${RELEASE_VERSION}`]);
});

helmTest("a packaged chart uses only the image of pgraft's release", async () => {
  await using folder = await stagingFolder();
  const chart = await packageChart(folder.path);

  const rendered = await runTool(["helm", "template", "db", chart]);

  const images = new Set(rendered.match(/(?<= image: ").*(?=")/g));
  assertEquals(images, new Set([RELEASE_IMAGE]));
});

/** Registers a test that is skipped without Helm. */
function helmTest(name: string, run: () => Promise<void>): void {
  Deno.test(needing(name, "helm"), run);
}

/** `values` are in the syntax of `--set`. */
function templateCommand(values: string, release: string): string[] {
  return ["helm", "template", release, "deploy/chart", `--set=${values}`];
}

/** Returns the chart's objects as YAML. Throws if the chart rejects the values. */
function render(values: string): Promise<string> {
  return runTool(templateCommand(values, "db"), { cwd: REPOSITORY_ROOT });
}

async function renderObject<T extends RenderedObject>(name: string, values: string): Promise<T> {
  const objects = loadAll(await render(values)) as (T | null)[];
  return present(objects.find((object) => object?.metadata.name === name), name);
}

/** Asserts that the chart rejects the values with a message that contains `hint`. */
async function assertRejected(values: string, hint: string, { release = "db" } = {}): Promise<void> {
  const { code, stderr } = await tryTool(templateCommand(values, release), { cwd: REPOSITORY_ROOT });
  assertNotEquals(code, 0, values);
  assertStringIncludes(stderr, hint);
}

/** Runs the shrink job's script, with `listMembers` for `pgraft ctl node list --json`. Returns whether it applied. */
async function shrinkJobApplies({ listMembers }: { listMembers: string }): Promise<boolean> {
  const job = await renderObject<RenderedJob>("db-shrink", "replicas=4");
  const [_shell, _flags, script] = job.spec.template.spec.containers[0]?.args ?? [];
  // Every DNS lookup succeeds, and `pgraft ctl config apply` only prints a word.
  const stubs = `getent() { :; }; pgraft() { if [ $3 = apply ]; then echo applied; else ${listMembers}; fi; }`;

  const output = await runTool(["bash", "-ec", `${stubs}\n${script}`]);

  assertMatch(output, /^(applied)?$/);
  return output === "applied";
}

/** Packages the chart as the release workflow does, and returns the archive's path. */
async function packageChart(folder: string): Promise<string> {
  await runTool([".ci/chart", RELEASE_VERSION, RELEASE_IMAGE, folder], { cwd: REPOSITORY_ROOT });
  return `${folder}/pgraft-chart-${RELEASE_VERSION}.tgz`;
}
