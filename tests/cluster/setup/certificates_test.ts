// `pgraft init` creates a CA for the cluster, which issues a certificate to each node that joins with a join token.
// A machine is a directory with its own ports, and `run()` runs a shell script above these directories. The steps of a
// test share its nodes and run in order. `run()` asserts the exit code, by default 0, so a step may need nothing else.

import { assertEquals, assertMatch } from "@std/assert";
import { X509Certificate } from "node:crypto";
import { join } from "node:path";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { type InitShell, joinTokensIn, openInitShell } from "../../kits/nodes/init_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { orderedSteps } from "../../kits/steps.ts";

const EXIT_FAILURE = 1;
const WITHOUT_POSTGRES = "--postgresql-managed false";
const NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes";

/** Writes a self-signed api.crt, and an api.key that the node's user can read. */
async function createOperatorCertificate({ run }: InitShell): Promise<void> {
  await run(`openssl req -x509 ${NEW_KEY} -subj /CN=page -keyout api.key -out api.crt \\
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE`);
  const user = nodeAccount();
  if (user) await run(`chown ${user.name} api.key`);
}

/** Signs a certificate with the CA's key, as a thief of that key could, and returns the verdict of `openssl verify`. */
function signAndVerify({ run }: InitShell, names: string): Promise<string> {
  return run(`
    openssl req -x509 ${NEW_KEY} -subj /CN=x -keyout x.key -out x.crt -CA a/ca.crt -CAkey a/ca.key \\
      -addext subjectAltName=${names}
    openssl verify -CAfile a/ca.crt -purpose sslserver x.crt || true`);
}

Deno.test("pgraft init with a network, a domain and a certificate for the API:", async (t) => {
  await using shell = await openInitShell();
  const { run, root } = shell;
  const [first, second] = [shell.machine("a"), shell.machine("b")];
  await createOperatorCertificate(shell);
  const printed = await run(
    `pgraft init ${first.flags} ${WITHOUT_POSTGRES} --allow 10.0.0.0/24 --domain shop.example ` +
      `--raft-tls-names db.shop.example --api-tls-cert ${root}/api.crt --api-tls-key ${root}/api.key`,
  );
  const [token] = joinTokensIn(printed);
  const joinSecond = `pgraft init ${second.flags} ${WITHOUT_POSTGRES} --join ${token}`;
  shell.serve(first);

  await t.step("other users cannot read the configuration", async () => {
    const { mode } = await Deno.stat(first.config);

    const permissionsOfOthers = (mode ?? 0) & 0o007;
    assertEquals(permissionsOfOthers, 0);
  });

  await t.step("the CA is not valid for other domains and networks", async () => {
    // `pgraft init` above has limited the CA to shop.example and 10.0.0.0/24.
    assertMatch(await signAndVerify(shell, "DNS:www.example.com"), /permitted subtree violation/);
    assertMatch(await signAndVerify(shell, "IP:10.0.1.1"), /permitted subtree violation/);
    assertMatch(await signAndVerify(shell, "IP:fd00::1"), /permitted subtree violation/);
  });

  await t.step("the CA is valid for its own domain and network", async () => {
    assertMatch(await signAndVerify(shell, "DNS:a.shop.example,IP:10.0.0.9"), /x.crt: OK/);
  });

  await t.step("the CA cannot sign further CAs", async () => {
    assertMatch(await run("openssl x509 -text -in a/ca.crt"), /pathlen:0/);
  });

  await t.step("a node outside the network cannot join", async () => {
    // The network is 10.0.0.0/24.
    const output = await run(`${joinSecond} --raft-advertise 10.0.1.1:7400`, EXIT_FAILURE);

    assertMatch(output, /not permitted to issue a certificate for 10.0.1.1/);
  });

  await t.step("the token of the rejected attempt still works", async () => {
    await run(joinSecond);
  });

  await t.step("a joined node's certificate includes --raft-tls-names", async () => {
    await run("openssl verify -CAfile a/ca.crt -verify_hostname db.shop.example b/data/node.crt");
  });

  await t.step("the API presents the operator's certificate", async () => {
    await run(`curl -fsS --cacert api.crt https://${first.api}/livez`);
  });
});

Deno.test("router.public_host, the address that clients connect to,", async (t) => {
  const PUBLIC_HOST = "10.0.0.100";
  const step = orderedSteps(t);
  await using shell = await openInitShell();
  const machine = shell.machine("a");
  const ctl = (args: string): Promise<string> => shell.run(`pgraft ctl --config ${machine.config} ${args}`);
  const untilRunning = (): Promise<string> => ctl("bootstrap run --timeout 120");
  const readCertificate = async (): Promise<X509Certificate> =>
    new X509Certificate(await Deno.readTextFile(join(machine.directory, "data/node.crt")));

  await shell.run(`pgraft init ${machine.flags} --allow 10.0.0.0/24`);
  const node = shell.serve(machine);
  await untilRunning();

  await step("is added to the node's certificate when it is set", async () => {
    await ctl(`config set router.public_host=${PUBLIC_HOST}`);

    await until(async () => assertEquals((await readCertificate()).checkIP(PUBLIC_HOST), PUBLIC_HOST), {
      what: "the certificate gains the public host",
    });
  });

  await step("does not cause a new certificate at a restart", async () => {
    const before = await readCertificate();

    await node[Symbol.asyncDispose]();
    shell.serve(machine);
    await untilRunning();

    const after = await readCertificate();
    assertEquals(after.serialNumber, before.serialNumber);
  });

  await step("is removed from the certificate when it is unset", async () => {
    await ctl("config set --unset router.public_host");

    await until(async () => assertEquals((await readCertificate()).checkIP(PUBLIC_HOST), undefined), {
      what: "the certificate loses the public host",
    });
  });
});
