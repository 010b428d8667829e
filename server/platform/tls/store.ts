/**
 * Holds a port's certificate, and reloads it when its files change. A replacement is used only after it has been
 * verified, so a bad renewal does not take the port down.
 *
 * @module
 */
import { isDeepStrictEqual } from "node:util";
import { logger } from "../observe/logger.ts";
import { type CertificateExpiry, firstExpiry } from "./chain.ts";
import { FileWatcher } from "./file_watcher.ts";
import { type ConfiguredTlsFiles, leafCertificate, readTlsFiles, type TlsMaterial } from "./files.ts";
import { type CertificateUsage, subjectOf, ValidityError, verifyTls } from "./verify.ts";

const LOG = logger("tls");

/** A certificate's files and its use. */
export interface TlsRequirement {
  readonly files: ConfiguredTlsFiles;
  readonly use: CertificateUsage;
  /** Whether clients must present a certificate signed by `files.ca`. */
  readonly requiresClientCertificate: boolean;
}

/** Provides a listener's certificates. */
export type TlsSource = Pick<TlsStore, "current" | "onChange" | "requiresClientCertificate">;

/** Certificates that are reloaded when their files change. */
export type TlsStore = FileWatcher<TlsMaterial> & {
  readonly requiresClientCertificate: boolean;
  /** The first expiry among the current certificate and its issuers. */
  expiry(): CertificateExpiry | null;
};

/**
 * Reads and verifies certificates, then watches their files.
 *
 * @throws {TlsError} If the certificates are unusable.
 */
export async function openTlsStore(
  { files, use, requiresClientCertificate }: TlsRequirement,
): Promise<TlsStore> {
  const listenerName = files.section === "api" ? "the API" : "peers";
  const initial = await readTlsFiles(files);
  await verifyTls(files, initial, use).catch((error) => {
    // A certificate outside its validity period does not prevent the start. Peers and clients will reject it, but the
    // node must serve what it can, and keep running to load the renewal.
    if (!(error instanceof ValidityError)) throw error;
    LOG.error("certificate_not_valid", "Starting with a certificate outside its validity period", {
      reason: error.message,
    });
  });

  let expiry = firstExpiry(initial);
  const reload = async (): Promise<TlsMaterial> => {
    const material = await readTlsFiles(files, watcher.current());
    // This runs at every poll, and verification may include a handshake, so verify only files that have changed.
    if (!isDeepStrictEqual(material, watcher.current())) await verifyTls(files, material, use);
    return material;
  };

  const watcher: FileWatcher<TlsMaterial> = new FileWatcher(
    initial,
    reload,
    (reason) =>
      LOG.error("certificate_reload_failed", "Could not reload certificates, keeping the previous ones", { reason }),
  );
  watcher.onChange(() => {
    const leaf = leafCertificate(watcher.current().cert);
    expiry = firstExpiry(watcher.current());
    LOG.info("certificates_reloaded", "Reloaded certificates", {
      listener: listenerName,
      subject: subjectOf(leaf),
      expires_at: new Date(leaf.validTo).toISOString(),
    });
  });
  watcher.start();
  return Object.assign(watcher, { requiresClientCertificate, expiry: () => expiry });
}
