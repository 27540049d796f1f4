// PostgreSQL's write-ahead log as bytes: file names, pages and records. Other packages supply the bytes.

export { crc32c } from './crc32c.ts';
export { findWrongDatabaseCopy, isDatabaseFileCopy } from './database-copies.ts';
export * from './file-names.ts';
export { RMGR, type WalRecord, WalRecordReader } from './reader.ts';
export { decodeRecordBody, type RecordBody, type RelationKey, readRelationKey } from './record-body.ts';
export { type RemovalKind, RemovalScanner, type SuspectedRemoval } from './removals.ts';
export { clearTablespaceLocations } from './tablespace-records.ts';
export { decodeTransactionRecord, type TransactionRecord, transactionRecordKind } from './transaction-records.ts';
