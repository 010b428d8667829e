/**
 * The audit log: the caller, source and outcome of each change, without secrets.
 *
 * @module
 */
export {
  type Audit,
  type AuditedCall,
  type AuditKind,
  type AuditMode,
  type Caller,
  createAudit,
} from "./audit.ts";
export { summaryOf } from "./summary.ts";
