/**
 * Runs containers with Podman or Docker Engine, on a machine that reaches no image registry.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * @module
 */
export * from "./base_image.ts";
export * from "./docker_shell.ts";
export * from "./engine.ts";
export * from "./pgraft_image.ts";
