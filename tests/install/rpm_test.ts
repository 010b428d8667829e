/**
 * No RPM-based distribution is reachable from the tests. So this installs the RPM with Debian's rpm, under systemd, and
 * moves PostgreSQL's programs to where PGDG's packages have them.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals, assertStringIncludes } from "@std/assert";
import { containerTest, type TestContainer } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { createPackageFolder, runInSourceTree } from "./package_steps.ts";
import { bootThreeMachines, retryOnMachine as retry, runOnMachine as sh } from "./systemd_machines.ts";

/** Debian's build finds its libraries beside its programs. Its share directory is compiled in, so that becomes a link. */
const INSTALL = `
apt-get install -y rpm postgresql-common
echo 'create_main_cluster = false' >>/etc/postgresql-common/createcluster.conf
apt-get install -y postgresql-17
mkdir /usr/pgsql-17
mv /usr/lib/postgresql/17/bin /usr/lib/postgresql/17/lib /usr/pgsql-17
mv /usr/share/postgresql/17 /usr/pgsql-17/share
ln -s /usr/pgsql-17/share /usr/share/postgresql/17
rpm --install --nodeps pgraft-*.rpm`;

async function assertPackageContents(machine: TestContainer): Promise<void> {
  const files = (await sh(machine, "rpm -ql pgraft")).split("\n");
  const expected = [
    "/usr/bin/pgraft",
    "/usr/bin/ramctrl",
    "/usr/bin/ramd",
    "/usr/lib/systemd/system/pgraft.service",
    "/usr/lib/systemd/system/pgraft-router.service",
    "/usr/pgsql-17/share/extension/pgraft.control",
  ];
  assertEquals(expected.filter((path) => !files.includes(path)), []);

  // Owning these would conflict with the package filesystem.
  assertEquals(["/usr", "/usr/bin", "/usr/lib"].filter((path) => files.includes(path)), []);

  assertEquals(
    (await sh(machine, "rpm -qR pgraft | grep -v ^rpmlib | uniq")).split("\n"),
    ["/bin/sh", "coreutils", "glibc >= 2.27", "libgcc", "libssl.so.3()(64bit)", "shadow-utils", "util-linux"],
  );

  await sh(machine, "id pgraft-router");
  assertEquals(await sh(machine, "systemctl is-enabled pgraft pgraft-router || true"), "disabled\ndisabled");
}

containerTest("the RPM runs a cluster on PGDG's directory layout", ["rpmbuild"], async (t) => {
  await using packages = await createPackageFolder();
  await runInSourceTree(docBlock("docs/start/production.md#rpm", { dist: packages.path }));
  await using cleanup = new AsyncDisposableStack();
  const [first, ...others] = await bootThreeMachines(
    cleanup,
    packages.path,
    async (machine) => void await sh(machine, INSTALL),
  );
  const [standby] = others;

  await t.step(
    "the package has its files and dependencies, and enables no service",
    () => assertPackageContents(first),
  );

  await t.step("three machines form a cluster, with the extension", async () => {
    const output = await sh(first, docBlock("README.md#first", { "10.0.0.1": await first.address() }));
    const tokens = output.match(/pgraft_join_\S+/g) ?? [];
    for (const [index, machine] of others.entries()) {
      await sh(machine, docBlock("README.md#join", { TOKEN: tokens[index] ?? "" }));
    }
    await retry(first, "pgraft ctl status | grep 'Survives the loss of one'");

    assertStringIncludes(await sh(first, "cat /var/lib/pgraft/pg/postmaster.opts"), "/usr/pgsql-17/bin/postgres");
    assertMatch(await sh(first, "pgraft ctl sql query -d app 'create extension pgraft'"), /CREATE/);
  });

  await t.step("an upgrade restarts pgraft, but not PostgreSQL", async () => {
    const pids = "systemctl show pgraft --value -p MainPID; head -1 /var/lib/pgraft/pg/postmaster.pid";
    const [agentPid, postmasterPid] = (await sh(standby, pids)).split("\n");

    await sh(standby, "rpm --reinstall --nodeps pgraft-*.rpm");

    const [newAgentPid, newPostmasterPid] = (await sh(standby, pids)).split("\n");
    assertNotEquals(newAgentPid, agentPid);
    assertEquals(newPostmasterPid, postmasterPid);
  });

  await t.step("removing the package stops the node and keeps its data", async () => {
    await retry(standby, "pgraft ctl status | grep 'Survives the loss of one'");
    await sh(standby, "rpm --erase pgraft; test ! -e /usr/lib/pgraft; test ! -e /var/lib/pgraft/pg/postmaster.pid");
    await sh(standby, "ls /var/lib/pgraft/pg/PG_VERSION /etc/pgraft/pgraft.conf");
  });
});
