// The replies of the HTTP API. `DFNODE_WRITE_PAGE=1 cargo test --workspace --lib openapi` writes this file.
// biome-ignore-all format: generated

declare namespace Api {
  interface Replies {
    "audit": Array<AuditLine>;
    "blocks": Array<BlockView>;
    "cluster": Overview;
    "cluster/content": ContentList;
    "cluster/downloads": DownloadList;
    [name: `cluster/downloads/${string}`]: Explained;
    "cluster/hosts": HostList;
    "hosts": Array<HostView>;
    "jobs": Array<JobView>;
    [job: `jobs/${string}`]: JobView;
    "roles": Array<KeyView>;
    "settings": Array<SettingView>;
    "shares": Array<ShareView>;
  }
  type Arguments = { count: number | null; headers: Record<string, string> | null; ips: Array<string> | null; password: string; percentage: number | null; platform: string; scope: string; url: string; urls: Array<string> | null; username: string };
  type Asked = { answered: number; host: string; missing: number; refresh_ms: number; sees_private: boolean; took_ms: number; unix_ms: number };
  type AuditLine = { refused: string | null; unix_ms: number; via: string; what: string; who: string };
  type BlockChange = { notes: Array<string>; report: Array<HostRemoval>; too_old: Array<string>; what: string };
  type BlockView = { also?: Array<string>; by: string; reason: string; rule: string; unix_ms: number };
  type Cache = { bytes: number; files: number; limit: number };
  type ContentList = { asked: Asked; content: Array<Item>; next: string | null; private: Hidden };
  type Download = { began_unix_ms: number | null; bytes: Origins; done_bytes: number; done_files?: number; ended_unix_ms: number | null; error: string | null; explanation: string; files?: number; has_files?: boolean; hosts: RunCounts; id: string; is_growing?: boolean; is_private: boolean; kind: Kind; length: number | null; limit: Wait | null; name: string; part: string | null; rates: Origins; server: string; state: State; waited_seconds: Record<string, number>; waiting_for: Record<string, number>; wanted_bytes: number; wanted_files?: number; within?: string | null };
  type DownloadList = { asked: Asked; downloads: Array<Download>; more: boolean; private: number; running: number };
  type Explained = { asked: Asked; cells: number; copies: Array<number>; download: Download; host_count: number; hosts: Array<Run>; others: Array<Other> };
  type Forecast = { limit: string; seconds: number };
  type Granted = { kept?: Array<string>; stays_admin: boolean; token: string | null };
  type HasReply = { has: boolean; meaning?: string | null; passed_over?: string | null; version?: string | null };
  type Hidden = { bytes: number; files: number };
  type Host = { address: string; down_since_unix_ms: number | null; labels: Record<string, string>; load: Load | null; name: string; peer: string; state: HostState; version: string | null; zone: string };
  type HostCounts = { alive: number; down: number; silent: number; too_old: number; total: number; versions: Record<string, number> };
  type HostList = { asked: Asked; hosts: Array<Host>; offset: number; total: number };
  type HostProgress = { address: string; bytes: number; name: string; problem: string | null; ready: boolean };
  type HostRemoval = { files: number; freed_bytes: number; in_use: number; name: string; needed: number; problem: string | null };
  type HostState = "down" | "too-old" | "silent" | "alive";
  type HostView = { address: string; labels: Record<string, string>; name: string; peer: string; state: string; zone: string };
  type Item = { bytes: number; files: number; holders: Names; is_pinned: boolean; is_private: boolean; kind: Kind; last_used_unix_ms: number; name: string; partial: Names; uncounted?: Names | null; unknown_version?: Names | null };
  type Job = { created_at: string; id: number; result: unknown; state: string; updated_at: string };
  type JobState = "running" | "ready" | "short" | "lost" | "failed" | "cancelled";
  type JobView = { by: string; bytes: number; created_unix_ms: number; done_bytes: number; ended_unix_ms: number | null; error: string | null; export: boolean; files: number; filters?: string; forecast: Forecast | null; hosts: Array<HostProgress>; id: number; keep_access_seconds?: number | null; names: Array<string>; pin: boolean; place: string; ready: number; replaced?: Array<number>; skipped?: Array<string>; state: JobState; too_old: Array<string>; unconfirmed?: boolean; versions?: Record<string, string>; wanted: number; warnings?: Array<string> };
  type KeyView = { expires_unix_ms: number | null; name: string; public_key: string; role: string; state: string };
  type Kind = "image" | "model" | "share" | "folder" | "file";
  type Load = { cache: Cache; downloads: number; problems: number; rates: Rates; uploads: number; uptime_seconds: number };
  type Names = { count: number; names: Array<string> };
  type Origins = { from_cache: number; from_parent: number; from_peers: number; from_source: number };
  type Other = { id: string; name: string; part: string | null; state: State };
  type Overview = { asked: Asked; cache: Cache; downloads: Array<Download>; health: Severity; hosts: HostCounts; private: number; problems: Array<Problem>; rates: Rates; running: number; savings: Savings; traffic: Traffic };
  type Problem = { download: string | null; hosts: Names; kind: ProblemKind; problem: string; remedy: string; severity: Severity; since_unix_ms: number | null; subject: string };
  type ProblemKind = "host-down" | "cannot-join" | "disk-full" | "failed-pulls" | "pin-lost" | "wrong-clock" | "unsafe-key" | "unshared-pulls" | "parent-unused" | "cpu-starved" | "host-silent" | "upstream-down" | "pin-short" | "failed-downloads" | "stalled-downloads" | "no-room" | "setting-overridden" | "far-apart" | "slow-source" | "bypass" | "too-old" | "warning";
  type Rates = { from_cache: number; from_parent: number; from_peers: number; from_source: number; to_peers: number };
  type Resigned = { discarded?: Array<string>; entries: Array<string> };
  type Run = { began_unix_ms: number | null; bytes: Origins; done_bytes: number; done_files?: number; ended_unix_ms: number | null; errors: Array<Trouble>; is_growing?: boolean; map: string; name: string; peers: number; rate_limit: number | null; rates: Origins; state: State; waited_seconds: Record<string, number>; waiting_for: Wait | null; wanted_bytes: number; wanted_files?: number };
  type RunCounts = { done: number; failed: number; running: number };
  type Saving = { across_zones: number; delivered: number; from_parent: number; from_source: number; saved: number };
  type Savings = { since_unix_ms: number | null; today: Saving; total: Saving; week: Saving };
  type SettingChange = { effect: SettingEffect | null; notes: Array<string>; too_old: Array<string>; warning: string | null; what: string };
  type SettingEffect = { applied: number; exceptions: Array<SettingException>; hosts: number };
  type SettingException = { hosts: Names; why: string };
  type SettingView = { key: string; value: string; zone: string | null };
  type Severity = "ok" | "warning" | "error";
  type ShareView = { address: string; expires_unix_ms: number; files: number; image?: string | null; label?: string | null; name: string | null; owner: string; pin: JobView; secret: boolean };
  type Span = "minutes" | "hour" | "day" | "month";
  type State = "running" | "failed" | "copying" | "done" | "abandoned" | "holds";
  type Traffic = { from_cache: Array<number>; from_parent: Array<number>; from_peers: Array<number>; from_source: Array<number>; start_unix_ms: number; step_seconds: number };
  type Trouble = { text: string; unix_ms: number };
  type Wait = "lease" | "validation" | "source" | "peers" | "room" | "limit" | "unknown";
  type Written = { too_old: Array<string>; what: string };
}
