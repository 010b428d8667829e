import { assertEquals } from "@std/assert";
import { makeAuthority, withCertificates } from "../../tests/kits/certificates/mod.ts";
import { runTool } from "../../tests/kits/programs.ts";
import { readCaForRouters } from "./cluster_describer.ts";

Deno.test("readCaForRouters() marks a CA as doubtful unless it issued the node's certificate", () =>
  withCertificates(async (directory) => {
    const cluster = await makeAuthority(directory, "cluster");
    const foreign = await makeAuthority(directory, "foreign");
    const { cert } = await cluster.issue("node1");

    const issuing = await readCaForRouters({ cert, ca: cluster.ca });
    const unrelated = await readCaForRouters({ cert, ca: foreign.ca });
    const missing = await readCaForRouters({ cert, ca: `${directory}/missing.pem` });

    assertEquals(issuing, { authority: await Deno.readTextFile(cluster.ca), isAuthorityDoubtful: false });
    assertEquals(unrelated.isAuthorityDoubtful, true);
    assertEquals(missing, { authority: "", isAuthorityDoubtful: true });
  }));

Deno.test("readCaForRouters() returns a CA whose signatures only OpenSSL can verify", () =>
  withCertificates(async (directory) => {
    const cert = `${directory}/p521.pem`;
    await runTool([
      ...["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:secp521r1", "-nodes"],
      ...["-subj", "/CN=p521", "-keyout", `${directory}/p521.key`, "-out", cert],
    ]);

    const { authority } = await readCaForRouters({ cert, ca: cert });

    assertEquals(authority, await Deno.readTextFile(cert));
  }));
