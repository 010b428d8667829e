// A node gives its CA certificate (`authority`) to the routers, which verify the servers with it. The CA is "doubtful"
// if the node cannot confirm that it has issued the node's own certificate.
import { assertEquals } from "@std/assert";
import { makeAuthority, withCertificates } from "../../tests/kits/certificates/mod.ts";
import { runTool } from "../../tests/kits/programs.ts";
import { readCaForRouters } from "./cluster_describer.ts";

Deno.test("readCaForRouters() returns the CA that issued the node's certificate", () =>
  withCertificates(async (directory) => {
    const cluster = await makeAuthority(directory, "cluster");
    const { cert } = await cluster.issue("node1");

    const result = await readCaForRouters({ cert, ca: cluster.ca });

    assertEquals(result, { authority: await Deno.readTextFile(cluster.ca), isAuthorityDoubtful: false });
  }));

Deno.test("readCaForRouters() marks an unrelated CA as doubtful", () =>
  withCertificates(async (directory) => {
    const cluster = await makeAuthority(directory, "cluster");
    const foreign = await makeAuthority(directory, "foreign");
    const { cert } = await cluster.issue("node1");

    const result = await readCaForRouters({ cert, ca: foreign.ca });

    assertEquals(result.isAuthorityDoubtful, true);
  }));

Deno.test("readCaForRouters() returns an empty, doubtful CA if its file is missing", () =>
  withCertificates(async (directory) => {
    const cluster = await makeAuthority(directory, "cluster");
    const { cert } = await cluster.issue("node1");

    const result = await readCaForRouters({ cert, ca: `${directory}/missing.pem` });

    assertEquals(result, { authority: "", isAuthorityDoubtful: true });
  }));

Deno.test("readCaForRouters() returns a CA whose signatures only OpenSSL can verify", () =>
  withCertificates(async (directory) => {
    // A self-signed certificate on the curve P-521.
    const cert = `${directory}/p521.pem`;
    await runTool([
      ...["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:secp521r1", "-nodes"],
      ...["-subj", "/CN=p521", "-keyout", `${directory}/p521.key`, "-out", cert],
    ]);

    const { authority } = await readCaForRouters({ cert, ca: cert });

    assertEquals(authority, await Deno.readTextFile(cert));
  }));
