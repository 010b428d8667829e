import { assertEquals, assertMatch } from "@std/assert";
import { X509Certificate } from "node:crypto";
import { join } from "node:path";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { joinTokensIn, openInitShell } from "../../kits/nodes/init_kit.ts";
import { until } from "../../kits/nodes/mod.ts";

/** A node without PostgreSQL is enough for these tests. */
const WITNESS = "--postgresql-managed false";
const NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes";

Deno.test("pgraft init with networks, a domain and a certificate for the API:", async (t) => {
  await using shell = await openInitShell();
  const { run, root } = shell;
  const [first, second] = [shell.machine("a"), shell.machine("b")];
  const user = nodeAccount();
  await run(`
    openssl req -x509 ${NEW_KEY} -subj /CN=page -keyout api.key -out api.crt \\
      -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE
    ${user ? `chown ${user.name} api.key` : ""}`);

  const [token] = joinTokensIn(
    await run(
      `pgraft init ${first.flags} ${WITNESS} --allow 10.0.0.0/24 --domain shop.example --raft-tls-names db.shop.example ` +
        `--api-tls-cert ${root}/api.crt --api-tls-key ${root}/api.key`,
    ),
  );
  shell.serve(first);

  await t.step("other users cannot read the configuration", async () => {
    assertEquals(((await Deno.stat(first.config)).mode ?? 0) & 0o007, 0);
  });

  await t.step("the CA's name constraints exclude other domains and networks", async () => {
    const verify = (name: string): Promise<string> =>
      run(`
        openssl req -x509 ${NEW_KEY} -subj /CN=x -keyout x.key -out x.crt -CA a/ca.crt -CAkey a/ca.key \\
          -addext subjectAltName=${name}
        openssl verify -CAfile a/ca.crt -purpose sslserver x.crt || true`);

    for (const name of ["DNS:www.example.com", "IP:10.0.1.1", "IP:fd00::1"]) {
      assertMatch(await verify(name), /permitted subtree violation/);
    }
    assertMatch(await verify("DNS:a.shop.example,IP:10.0.0.9"), /x.crt: OK/);
    assertMatch(await run("openssl x509 -text -in a/ca.crt"), /pathlen:0/);
  });

  await t.step("a node outside the networks is rejected without consuming its join token", async () => {
    const init = `pgraft init ${second.flags} ${WITNESS} --join ${token}`;
    assertMatch(
      await run(`${init} --raft-advertise 10.0.1.1:7400`, 1),
      /not permitted to issue a certificate for 10.0.1.1/,
    );
    await run(init);
  });

  await t.step("a joined node's certificate includes --raft-tls-names", async () => {
    await run("openssl verify -CAfile a/ca.crt -verify_hostname db.shop.example b/data/node.crt");
  });

  await t.step("the API presents the operator's certificate", async () => {
    await run(`curl -fsS --cacert api.crt https://${first.api}/livez`);
  });
});

Deno.test("router.public_host stays in the certificate across a restart, and leaves it when it is unset", async () => {
  await using shell = await openInitShell();
  const machine = shell.machine("a");
  const ctl = (args: string): Promise<string> => shell.run(`pgraft ctl --config ${machine.config} ${args}`);
  const readCertificate = async (): Promise<X509Certificate> =>
    new X509Certificate(await Deno.readTextFile(join(machine.directory, "data/node.crt")));
  const untilCertificate = ({ hasPublicHost }: { hasPublicHost: boolean }): Promise<void> =>
    until(async () => assertEquals((await readCertificate()).checkIP("10.0.0.100") !== undefined, hasPublicHost), {
      what: `the certificate ${hasPublicHost ? "gains" : "loses"} the public host`,
    });

  await shell.run(`pgraft init ${machine.flags} --allow 10.0.0.0/24`);
  const node = shell.serve(machine);
  await ctl("bootstrap run --timeout 120");
  await ctl("config set router.public_host=10.0.0.100");
  await untilCertificate({ hasPublicHost: true });
  const { serialNumber } = await readCertificate();

  await node[Symbol.asyncDispose]();
  shell.serve(machine);
  await ctl("bootstrap run --timeout 120");
  assertEquals((await readCertificate()).serialNumber, serialNumber);

  await ctl("config set --unset router.public_host");
  await untilCertificate({ hasPublicHost: false });
});
