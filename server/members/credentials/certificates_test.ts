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

Deno.test("a certificate is due at half of its life, and for another host, key or authority", () => {
  const certificate = issueNodeCertificate(authority, node, 0);
  for (
    const [signer, change, years, expected] of [
      [authority, {}, 4, true],
      [authority, {}, 6, false],
      [authority, { hosts: ["10.0.0.2"] }, 0, false],
      [authority, { key: generateTlsKey() }, 0, false],
      [generateCa(), {}, 0, false],
    ] as const
  ) {
    assertEquals(isCertificateCurrent(certificate, signer, { ...node, ...change }, years * YEAR_MS), expected);
  }
});
