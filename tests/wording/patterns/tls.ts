/** Messages about certificates and secret rotation. */
export const TLS = {
  addressNotPermitted: /may not sign for 10.0.1.1/,
  caKept: /The CA was not replaced/,
  certificateTruncated: /^raft\.tls_cert: the certificate in .* can't be read .*; put a whole/,
  dropApiAddress: (address: string): RegExp => new RegExp(`Drop ${address} from --api`),
  expired:
    /^raft\.tls_cert: the certificate of CN=old in .* expired on \d{4}-\d\d-\d\d \d\d:\d\d UTC; put a renewed one/,
  fileUnreadable: /^raft\.tls_cert: the file \/nowhere\/a\.pem can't be read \(.*\); correct the path/,
  hostnameMismatch: /its certificate is for another name than the address given/,
  keyEncrypted: /^raft\.tls_key: the key in .* is under a passphrase.*openssl pkey/,
  keyMismatch: /^raft\.tls_key: the key in .* is not that of the first certificate in/,
  keyModeTooOpen: /^raft\.tls_key: the key .* has mode 644, .*; run chmod 640/,
  needsBothFiles: /belong together/,
  needsCaFile: /speaks HTTPS; give --ca-file/,
  noAlternativeNames: /has no subject alternative names, and others/,
  noClientAuth: /may not be used for clientAuth; issue one/,
  notCertificate: /^raft\.tls_cert: the file .* holds no PEM certificate; name one/,
  notPrivateKey: /^raft\.tls_key: the file .* holds no PEM private key; name the one/,
  notSignedBySecret: /not signed by .* secret/,
  notYetValid: /CN=early in .* is not valid before .*; correct the clock/,
  oldSecretInvalid: /no longer valid.*CA was not replaced/s,
  oldSecretStillValid: /stays valid.*CA was not replaced/s,
  postgresCaMissing: /^tls_ca in .*No such file.*correct/,
  postgresCaNotPem: /^tls_ca in \[postgresql\].*no PEM file; correct/,
  postgresKeyMismatch: (key: string, certificate: string): string =>
    "error: certificate_reload_failed (reason: " +
    `tls_key in [postgresql] is ${key}, which is not the key of the certificate in ${certificate}: ` +
    "name the two that were made together)",
  previousFilesKept: /certificate_reload_failed/,
  reloaded: /code=certificates_reloaded listener=peers/,
  reloadedLogLine: 'info Reloaded certificates code=certificates_reloaded listener=peers subject="CN=next"',
  required: "that port expects TLS",
  rotationCaveats: /secret that you supplied stays valid.*from --api.*passwords.*The CA was not replaced/s,
  servingDespiteExpiry: /expired on[^]*code=api_listening/,
  startingExpired: /^error .* code=certificate_not_valid .* expired on .*$/,
  unknownAuthority: /its certificate is not signed by an authority of --ca-file/,
  untrusted: "not trusted",
  untrustedIssuer: /CN=foreign in .* is not trusted: its issuer CN=theirs is not in .*, which holds CN=ours; use one/,
  wrongAddress:
    /is for IP:10\.0\.0\.1, DNS:node1, and others reach this node as 127\.0\.0\.1 \(raft\.advertise\); issue one for IP:127\.0\.0\.1, or correct/,
  wrongDnsName: /raft\.tls_cert: the certificate in .* is for DNS:a/,
};
