// Tests the TLS certificates that pgraft issues to its nodes. One is "current" if it needs no renewal.

import { assertEquals } from "@std/assert";
import { verifyTls } from "../../platform/tls/verify.ts";
import { generateCa, generateTlsKey, isCertificateCurrent, issueNodeCertificate } from "./certificates.ts";

const YEAR_MS = 365 * 86_400_000;
const authority = generateCa();
const node = { name: "n", hosts: ["10.0.0.1", "fd00::1", "db.example"], key: generateTlsKey() };

const ISSUED_AT_MS = 0;
/** It is due for renewal after five years, which is half of its lifetime. */
const certificate = issueNodeCertificate(authority, node, ISSUED_AT_MS);

/** Rejects unless a TLS handshake with the node's certificate succeeds for `host`. */
async function assertHandshakeSucceeds(cert: string, host: string): Promise<void> {
  const namesForErrors = { section: "raft", cert: "cert", key: "key", ca: "ca" } as const;
  const material = { cert, key: node.key, ca: authority.certificate.toString() };
  await verifyTls(namesForErrors, material, { name: { host, setting: "advertise" }, isClientCertificate: true });
}

Deno.test("a certificate passes a handshake for each host, even if the issuer's clock was decades ahead", async () => {
  const cert = issueNodeCertificate(authority, node, Date.now() + 30 * YEAR_MS).toString();

  for (const host of node.hosts) await assertHandshakeSucceeds(cert, host);
});

Deno.test("isCertificateCurrent() is true only in the first half of the lifetime", () => {
  assertEquals(isCertificateCurrent(certificate, authority, node, ISSUED_AT_MS + 4 * YEAR_MS), true);
  assertEquals(isCertificateCurrent(certificate, authority, node, ISSUED_AT_MS + 6 * YEAR_MS), false);
});

Deno.test("isCertificateCurrent() is false for another host", () => {
  const movedNode = { ...node, hosts: ["10.0.0.2"] };

  assertEquals(isCertificateCurrent(certificate, authority, movedNode, ISSUED_AT_MS), false);
});

Deno.test("isCertificateCurrent() is false for another key", () => {
  const nodeWithNewKey = { ...node, key: generateTlsKey() };

  assertEquals(isCertificateCurrent(certificate, authority, nodeWithNewKey, ISSUED_AT_MS), false);
});

Deno.test("isCertificateCurrent() is false for another certificate authority", () => {
  assertEquals(isCertificateCurrent(certificate, generateCa(), node, ISSUED_AT_MS), false);
});
