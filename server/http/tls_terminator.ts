import type net from "node:net";
import tls from "node:tls";
import { messageOf } from "../../base/mod.ts";

/** The certificate, key and CAs, as PEM. */
export interface TlsIdentity {
  /** The certificate chain. */
  readonly cert: string;
  readonly key: string;
  /** The CAs that sign client certificates; null if none are configured. */
  readonly ca: string | null;
}

/** Provides a listener's certificates. */
export interface TlsSource {
  /** The certificates in use. */
  current(): TlsIdentity;
  /** Subscribes to changes. Returns a function that unsubscribes. */
  onChange(listener: () => void): () => void;
  /** Whether clients must present a certificate signed by one of the CAs. */
  readonly asksCallers: boolean;
}

/** Terminates TLS on accepted sockets. */
export interface TlsTerminator {
  /** Begins a handshake. */
  accept(raw: net.Socket): void;
  close(): void;
}

/** Callbacks for the outcome of a handshake. */
export interface TlsTerminatorEvents {
  /** A handshake succeeded. */
  readonly open: (socket: tls.TLSSocket) => void;
  /** A handshake failed; its connection ends by itself. */
  readonly failed: (why: string) => void;
}

/** Older versions are insecure, and Node's types do not state its default minimum. */
const MIN_VERSION = "TLSv1.2";

/**
 * Creates a TLS terminator. New connections get the current certificates; established ones keep theirs.
 *
 * @param source The certificates.
 * @param handshakeMs The handshake timeout. A handshake's resources are released only then, not when its connection
 * closes. With the default of two minutes an attacker could pile them up.
 * @param events The callbacks.
 */
export function createTlsTerminator(
  source: TlsSource,
  handshakeMs: number,
  { open, failed }: TlsTerminatorEvents,
): TlsTerminator {
  const { asksCallers } = source;
  const server = tls.createServer({
    ...contextOf(source),
    requestCert: asksCallers,
    rejectUnauthorized: asksCallers,
    ALPNProtocols: ["h2", "http/1.1"],
    allowHalfOpen: true,
    handshakeTimeout: handshakeMs,
  }, open);
  server.on("tlsClientError", (error) => failed(messageOf(error)));
  const forget = source.onChange(() =>
    server.setSecureContext(contextOf(source))
  );
  return {
    accept: (raw) => void server.emit("connection", raw),
    close: forget,
  };
}

function contextOf(source: TlsSource): tls.SecureContextOptions {
  const { cert, key, ca } = source.current();
  return {
    cert,
    key,
    minVersion: MIN_VERSION,
    ...(ca === null ? {} : { ca }),
  };
}
