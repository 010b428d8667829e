/**
 * No RPM-based distribution is reachable from the tests. So this installs the RPM with Debian's rpm, under systemd, and
 * moves PostgreSQL's programs to where PGDG's packages have them.
 *
 * The steps share three machines, and run in order. `sh()` runs a script on one and rejects if it fails, and `retry()`
 * repeats a script until it succeeds. `docBlock()` returns a named code block of a page, with the given texts replaced.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals, assertStringIncludes } from "@std/assert";
import { containerTest, type TestContainer } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { artifactCheck, createPackageFolder, runInSourceTree } from "./package_steps.ts";
import { bootThreeMachines, retryOnMachine as retry, runOnMachine as sh } from "./systemd_machines.ts";

/**
 * Installs PostgreSQL in PGDG's /usr/pgsql-17, and then the RPM. Debian's build finds its libraries beside its
 * programs. Its share directory is compiled in, so that becomes a link.
 */
const INSTALL = `
apt-get install -y rpm postgresql-common
echo 'create_main_cluster = false' >>/etc/postgresql-common/createcluster.conf
apt-get install -y postgresql-17
mkdir /usr/pgsql-17
mv /usr/lib/postgresql/17/bin /usr/lib/postgresql/17/lib /usr/pgsql-17
mv /usr/share/postgresql/17 /usr/pgsql-17/share
ln -s /usr/pgsql-17/share /usr/share/postgresql/17
rpm --install --nodeps pgraft-*.rpm`;

/** Succeeds once the cluster tolerates the loss of a node. */
const IS_FAULT_TOLERANT = "pgraft ctl status | grep 'Survives the loss of one'";

containerTest("the RPM runs a cluster on PGDG's directory layout", ["rpmbuild"], async (t) => {
  await using packages = await createPackageFolder();
  // Builds the RPM.
  await runInSourceTree(docBlock("docs/start/production.md#rpm", { dist: packages.path }));
  await using cleanup = new AsyncDisposableStack();
  const [first, second, third] = await bootThreeMachines(cleanup, packages.path, async (machine) => {
    await sh(machine, INSTALL);
  });

  await runPackageSteps(t, first);

  await t.step("the program passes the release check of a failover, a backup and a restore", async () => {
    await first.exec(...artifactCheck("/usr/bin/pgraft"));
  });

  await t.step("three machines form a cluster with PGDG's programs", async () => {
    await formCluster(first, [second, third]);

    await retry(first, IS_FAULT_TOLERANT);
    assertStringIncludes(await sh(first, "cat /var/lib/pgraft/pg/postmaster.opts"), "/usr/pgsql-17/bin/postgres");
  });

  await t.step("PostgreSQL finds the packaged extension", async () => {
    assertMatch(await sh(first, "pgraft ctl sql query -d app 'create extension pgraft'"), /CREATE/);
  });

  await t.step("an upgrade restarts pgraft, but not PostgreSQL", async () => {
    const before = await pidsOn(second);

    await sh(second, "rpm --reinstall --nodeps pgraft-*.rpm");

    const after = await pidsOn(second);
    assertNotEquals(after.pgraft, before.pgraft);
    assertEquals(after.postmaster, before.postmaster);
  });

  await t.step("removing the package stops the node", async () => {
    await retry(second, IS_FAULT_TOLERANT);

    await sh(second, "rpm --erase pgraft");

    await sh(second, "test ! -e /usr/lib/pgraft");
    await sh(second, "test ! -e /var/lib/pgraft/pg/postmaster.pid");
  });

  await t.step("the data and the configuration survive the removal", async () => {
    await sh(second, "ls /var/lib/pgraft/pg/PG_VERSION /etc/pgraft/pgraft.conf");
  });
});

async function runPackageSteps(t: Deno.TestContext, machine: TestContainer): Promise<void> {
  const files = (await sh(machine, "rpm -ql pgraft")).split("\n");

  await t.step("the package has the programs, the services and the extension", () => {
    const expected = [
      "/usr/bin/pgraft",
      // These two are pgraft under the names of the older cluster manager that it replaces.
      "/usr/bin/ramctrl",
      "/usr/bin/ramd",
      "/usr/lib/systemd/system/pgraft.service",
      "/usr/lib/systemd/system/pgraft-router.service",
      "/usr/pgsql-17/share/extension/pgraft.control",
    ];

    assertEquals(expected.filter((path) => !files.includes(path)), []);
  });

  await t.step("the package owns no system directory, which would conflict with the RPM named filesystem", () => {
    assertEquals(["/usr", "/usr/bin", "/usr/lib"].filter((path) => files.includes(path)), []);
  });

  await t.step("the package requires only base packages", async () => {
    const requirements = await sh(machine, "rpm -qR pgraft | grep -v ^rpmlib | uniq");

    assertEquals(
      requirements.split("\n"),
      ["/bin/sh", "coreutils", "glibc >= 2.27", "libgcc", "libssl.so.3()(64bit)", "shadow-utils", "util-linux"],
    );
  });

  await t.step("the installation creates the router's user", async () => {
    await sh(machine, "id pgraft-router");
  });

  await t.step("the installation enables no service", async () => {
    assertEquals(await sh(machine, "systemctl is-enabled pgraft pgraft-router || true"), "disabled\ndisabled");
  });
}

/** Follows the README: `pgraft init` on the first machine prints a token, with which each other machine joins. */
async function formCluster(first: TestContainer, others: readonly TestContainer[]): Promise<void> {
  const output = await sh(first, docBlock("README.md#first", { "10.0.0.1": await first.address() }));
  const tokens = output.match(/pgraft_join_\S+/g) ?? [];
  for (const [index, machine] of others.entries()) {
    await sh(machine, docBlock("README.md#join", { TOKEN: tokens[index] ?? "" }));
  }
}

async function pidsOn(machine: TestContainer): Promise<{ pgraft: string; postmaster: string }> {
  return {
    pgraft: await sh(machine, "systemctl show pgraft --value -p MainPID"),
    postmaster: await sh(machine, "head -1 /var/lib/pgraft/pg/postmaster.pid"),
  };
}
