/** Chinese messages: operations, approvals and evidence. */
import type { OperationSpec, UserChange } from '../../api/generated';
import { formatGrant } from '../../model/grant';
import * as access from './access';
import { duration } from './common';

function describeUserChange(user: unknown, change: UserChange): string {
  if (change.to !== 'set') return change.to === 'reset' ? `重置 ${user} 的凭证` : `删除用户 ${user}`;
  const roles = change.roles.map((grant) => formatGrant(access.messages.roles, grant)).join('、');
  return `${change.new ? '创建' : change.disabled ? '禁用' : '更新'}用户 ${user}（${roles}）`;
}

/** Other workflows are titled by their name and target. */
function describe({ type, params }: OperationSpec): string | undefined {
  const { unit, to, from, dc, kind, object, moves, user, change } = params;
  if (type === 'change-user') return describeUserChange(user, change as UserChange);
  const fault = kind === 'units' ? '主库崩溃' : '整体故障';
  return {
    move: `将 ${unit} 迁移至 ${to}`,
    failover: `${unit} 从 ${from} 故障切换`,
    'force-promote': `在 ${to} 强制升主 ${unit}`,
    'request-rebuild': `请求重建 ${unit} 在 ${dc} 的备库`,
    delete: `删除 ${kind}/${object}`,
    join: `主机加入 ${dc}`,
    drill: moves ? `演练：迁移 ${object} ${moves} 次` : `演练：${object} ${fault}`,
  }[type];
}

export const messages = {
  workflows: {
    move: '迁移',
    drill: '故障演练',
    drain: '摘除流量',
    undrain: '恢复流量',
    'allow-failover': '重置防抖动保护',
    'force-promote': '强制升主',
    'suspend-sync': '暂停同步复制',
    'request-rebuild': '重建备库',
    'restore-store': '恢复控制平面存储至修订版本',
    'recover-store': '重建控制平面存储，来源',
  },
  /** Shown before a workflow is started or approved. Other workflows show their schema's description. */
  effects: {
    move: [
      '网关暂存该单元的请求，通常不超过一秒。',
      '主库完成进行中的事务后关闭。',
      '备库追平全部提交后升主；在此之前迁移可以回滚。',
      '网关将暂存的请求转发至新主库。',
    ],
    drain: [
      'DNS 不再将客户端解析到此数据中心；未配置 DNS 的应用不受影响。',
      'TTL 过期前客户端仍可能接入；已有连接继续服务。',
      '主库保持不变；如需腾空数据中心，请迁移相应单元。',
    ],
    undrain: ['DNS 重新将客户端解析到此数据中心。'],
    'allow-failover': ['清零连续切换计数，重新启用自动故障切换。请先排除反复切换的原因。'],
    'force-promote': [
      '由另一位用户评估潜在的数据丢失并审批。',
      '该副本升为主库，其缺少的提交将丢失；持有这些提交的副本恢复后会生成丢失清单。',
    ],
    'suspend-sync': ['审批通过后，主库不等待备库即确认提交；若主库故障，这些提交将丢失。', '任一备库恢复流复制后，自动恢复同步复制。'],
    'request-rebuild': [
      '停止备库，并删除上次重建时隔离的文件。',
      '在线复制主库数据，主库继续提供服务。',
      '隔离旧文件，备库使用新数据重新启动。',
    ],
  } as Record<string, string[]>,
  events: {
    requested: '已申请',
    approved: '已批准',
    rejected: '已拒绝',
    withdrawn: '已撤回',
    expired: '已过期',
    paused: '已暂停',
    resumed: '已继续',
    cancelling: '取消中',
    cancelled: '已取消',
    superseded: '已被取代',
    failed: '失败',
    done: '已完成',
    holding: '暂存请求',
    sealing: '封存主库',
    electing: '选举主库',
    promoting: '备库升主',
    serving: '恢复服务',
    suspended: '已暂停同步复制',
    forced: '强制升主',
    detected: '检测到故障',
    decided: '已选定目标',
    fenced: '原主库已隔离',
    detached: '副本已断开',
    following: '副本已连接',
    promoted: '已升主',
    published: '路由已更新',
    'first success': '首个成功请求',
    preparing: '准备中',
    loading: '已启动负载',
    injected: '已注入故障',
    served: '服务已恢复',
    moving: '迁移中',
    healing: '已解除故障',
    healthy: '已完全恢复',
    verifying: '校验数据',
  },
  states: {
    awaiting: '待审批',
    pending: '等待执行',
    running: '执行中',
    paused: '已暂停',
    rollingBack: '回滚中',
    succeeded: '成功',
    failed: '失败',
  },
  operations: {
    describe,
    start: '发起操作',
    effects: '操作影响',
    inProgress: '已有操作正在执行',
    irreversible: '已进入不可回滚阶段',
    events: '事件',
    concurrent: '演练期间的操作',
    controls: { pause: '暂停', resume: '继续', cancel: '取消操作' },
    propagation: (updated: number, total: number) => `已更新 ${updated}/${total} 个网关。`,
  },
  approval: {
    requestedBy: (user = '') => `申请人：${user}。`,
    approvedBy: '审批人',
    deadline: '审批截止时间',
    required: '此申请须由另一位用户审批',
    review: '审批',
    approve: '批准',
    reject: '拒绝',
    withdraw: '撤回',
    dataLoss: (dc: string) => `${dc} 的潜在数据丢失`,
    unreported: (ms: number) => `最后一次上报后 ${duration(ms)}内的提交也可能丢失。`,
    share: (index: number, user: unknown) => `${user} 的一次性密码（第 ${index} 段，共 2 段）：`,
    shareNote: '仅显示一次。申请人和审批人分别将各自的一段交给用户，由用户以连字符拼接。',
  },
  drill: {
    scenario: '演练场景',
    crash: '主库崩溃',
    moves: (count: number) => `${count} 次计划内迁移`,
    outage: '故障时长（秒）',
    rate: '负载（每秒请求数）',
    load: '启动应用的模拟负载。',
    kill: (dc: string, seconds: number) => `终止 ${dc} 的全部进程，${seconds} 秒后重启。`,
    killPrimary: (unit: string) => `终止 ${unit} 的主库。`,
    failover: (units: string[]) => `${units.join('、')} 将发生故障切换，请求会延迟数秒。`,
    move: (unit: string) => `${unit} 在数据中心之间迁移，每次会短暂暂存请求。`,
    verify: '对照已确认的写入校验数据，并保存签名报告。',
  },
  rebuild: {
    copying: '第 1 步（共 2 步）：正在复制主库',
    catchingUp: '第 2 步（共 2 步）：正在追平主库',
    succeeded: '备库已重建。',
    failed: '复制失败，备库保留原有文件。',
    cancelled: '重建因迁移或故障切换而取消。',
  },
  preflight: {
    title: '故障切换预检',
    effects: (dc: string) => [
      `为 ${dc} 的备库创建临时副本，将其升主并测试写入。`,
      '检查故障切换所需的证书。',
      '删除临时副本；该副本不会接收客户端流量。',
    ],
    run: '开始预检',
    promoted: (ms: number) => `升主测试成功，耗时 ${duration(ms)}`,
    rejected: '未执行升主测试',
    failed: '升主测试失败',
    certificatesValid: '全部证书有效',
    certificateInvalid: (process: string) => `${process} 的证书无效`,
  },
  evidence: {
    title: '证据报告',
    none: '暂无证据报告。',
    recovery: '各层恢复时间',
    timeline: '时间线',
    elapsed: '耗时（秒）',
    layer: '层级',
    event: '事件',
    requests: (held: number, ms: number, failed: number) => `暂存 ${held} 个请求，最长 ${duration(ms)}；失败 ${failed} 个。`,
    verification: '数据校验',
    result: (acknowledged: number, violations: number, unknown: number, lost: number) =>
      `已确认写入 ${acknowledged} 次，丢失 ${lost} 次，违规 ${violations} 项，结果未知 ${unknown} 次`,
    measurements: '测量结果',
    limit: (limit: string) => `（上限 ${limit}）`,
    rules: '安全规则',
    notEvaluated: '未评估',
    signed: (time: string) => `结束于 ${time}。签名密钥：`,
    verify: '验证签名：',
    download: '下载报告',
  },
  layers: { control: '控制层', data: '数据层', access: '接入层', application: '应用层' },
  rules: {
    'one-home': '主库唯一',
    'nothing-lost': '无数据丢失',
    'target-ready': '目标就绪',
    'serving-minimum': '最少可用数据中心',
    capacity: '容量',
    'one-operation': '无并发操作',
    'moves-at-once': '并发迁移上限',
    flapping: '防抖动保护',
  },
};
