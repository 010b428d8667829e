import { assertEquals } from "@std/assert";
import { verifyTls } from "../../platform/tls/verify.ts";
import { generateCa, generateTlsKey, isCertificateCurrent, issueNodeCertificate } from "./certificates.ts";

const YEAR_MS = 365 * 86_400_000;
const authority = generateCa();
const node = { name: "n", hosts: ["10.0.0.1", "fd00::1", "db.example"], key: generateTlsKey() };

Deno.test("a certificate passes a handshake for each host, even if the issuer's clock was decades ahead", async () => {
  const cert = issueNodeCertificate(authority, node, Date.now() + 30 * YEAR_MS).toString();

  for (const host of node.hosts) {
    await verifyTls(
      { section: "raft", cert: "cert", key: "key", ca: "ca" },
      { cert, key: node.key, ca: authority.certificate.toString() },
      { name: { host, setting: "advertise" }, isClientCertificate: true },
    );
  }
});

Deno.test("isCertificateCurrent() is false after half of the lifetime, and for another host, key or CA", () => {
  const certificate = issueNodeCertificate(authority, node, 0);
  const isCurrentAfter = (years: number): boolean =>
    isCertificateCurrent(certificate, authority, node, years * YEAR_MS);

  assertEquals(isCurrentAfter(4), true);
  assertEquals(isCurrentAfter(6), false);
  assertEquals(isCertificateCurrent(certificate, authority, { ...node, hosts: ["10.0.0.2"] }, 0), false);
  assertEquals(isCertificateCurrent(certificate, authority, { ...node, key: generateTlsKey() }, 0), false);
  assertEquals(isCertificateCurrent(certificate, generateCa(), node, 0), false);
});
