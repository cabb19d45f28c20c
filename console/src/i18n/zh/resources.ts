/** Chinese messages: the overview and the resource pages. */
import { formatTime } from '../../model/format';
import type { FaultSummary, Notice } from '../../model/notices';
import type { FailoverRisk } from '../../model/unit';
import { messages as common, duration } from './common';

const fieldNames: Record<string, string> = common.fields;

const unitList = (units: string[]) => (units.length === 1 ? `${units[0]} ` : `${units.length} 个单元`);

const PARTS = { host: '代理', gateway: '网关', instance: '应用', cache: '缓存', database: '数据库', disk: '磁盘', standby: '复制' };
const REMEDIES = { restart: '自动重启', move: '自动迁移', failover: '自动故障切换', wait: '等待', operator: '需要运维人员处理' };

const faultSuffix = (fault: FaultSummary | undefined) =>
  fault ? `（${fault.host ? `${fault.host} 上的` : ''}${PARTS[fault.part]}；处置：${REMEDIES[fault.remedy]}）` : '';

function notice(subject: Notice['subject']): string {
  switch (subject.name) {
    case 'unverified':
      return `无法确认 ${subject.unit} 在 ${subject.dc} 的提交是否已全部复制`;
    case 'databaseFault':
      return `${subject.unit} 的数据库需要处理`;
    case 'replicaError':
      return `${subject.unit} 在 ${subject.dc} 的数据库报错`;
    case 'drift':
      return `配置漂移：${subject.unit} 在 ${subject.dc} 的 ${subject.setting} 被覆盖`;
    case 'degraded':
      return `${unitList(subject.units)}的持久性已降级`;
    case 'manual':
      return `${unitList(subject.units)}无法自动故障切换`;
    case 'failovers':
      return `${subject.unit} 已连续故障切换 ${subject.count} 次`;
    case 'agent':
      return `${subject.dc} 不可达${subject.ageMs === null ? '' : `（${duration(subject.ageMs)}）`}`;
    case 'gateway':
      return `${subject.dc} 的网关不可达`;
    case 'flapping':
      return `${subject.unit} 刚发生过故障切换，暂时无法自动故障切换`;
    case 'notServing':
      return `${subject.unit} 无法提供服务${faultSuffix(subject.fault)}`;
    case 'unitFault':
      return `${subject.unit} 存在故障，但仍在提供服务${faultSuffix(subject.fault)}`;
    case 'host':
      return `主机 ${subject.host} 不可达`;
    case 'unready':
      return `应用 ${subject.application} 的 ${subject.total} 个实例中有 ${subject.total - subject.ready} 个未就绪`;
    case 'rolloutFailed':
      return `应用 ${subject.application} 更新失败`;
    case 'resource':
      return subject.state === 'failed' ? `${subject.id} 出现故障` : `${subject.id} 状态未知`;
    case 'poolMember':
      return `资源池 ${subject.pool} 的节点 ${subject.member} ${subject.state === 'offline' ? '已离线' : '已隔离'}`;
    case 'orphans':
      return `资源池中有 ${subject.count} 个孤立对象`;
    case 'quota':
      return `${subject.scope} 的配额已用尽：${fieldNames[subject.dimension] ?? subject.dimension}`;
    case 'budget':
      return `${subject.scope} 本月费用已超出预算`;
    case 'expiry':
      return `环境 ${subject.scope} 将于 ${formatTime(subject.at)} 到期删除`;
    case 'backups':
    case 'otherBackups':
    case 'drain':
    case 'suspended':
      return subject.title;
    case 'alert':
      return subject.summary;
    case 'approval':
      return `${subject.requester} 申请的操作待审批`;
    case 'noLeader':
      return '控制平面没有主节点，无法执行故障切换';
    case 'store':
      return '控制平面存储空间不足';
    case 'storeMember':
      return `${subject.host} 的 etcd 成员${subject.state === 'unknown' ? '状态未知' : '未参与投票'}`;
    case 'upgrade':
      return `平台升级至 ${subject.version} 尚未确认，仍可回滚`;
    case 'unknownUnits':
      return `主机 ${subject.host} 上有 ${subject.units.join('、')} 的文件，但恢复后的控制存储中没有记录。请重新创建这些单元，以查看其数据和导入状态`;
    case 'missingIpv6':
      return `主机 ${subject.host} 上没有 IPv6 地址 ${subject.address}，因此 DNS 不会公布该地址。请在主机上配置该地址，或更正 ipv6_address`;
    case 'unreadable':
      return `资源 ${subject.key} 无法读取，多数控制器已暂停`;
  }
}

const rpo = ({ name }: FailoverRisk): string =>
  ({ lossless: '零数据丢失', lossy: '可能丢失数据', manual: '需手动切换', stops: '停止服务，需人工处理', transitioning: '–' })[name];

const lossBound = (since: string | null): string => (since ? `${formatTime(since)} 之后的所有提交都可能丢失。` : '可能丢失的数据量未知。');

export const messages = {
  notice,
  rpo,
  lossBound,
  overview: {
    inventory: (dcs: number, ready: number, total: number) => `数据中心：${dcs} · 就绪实例：${ready}/${total}`,
    regionRisks: {
      title: '如果失去一个地域',
      region: '地域',
      stops: '停止的对象',
      cost: '恢复条件',
      subjects: { 'control-plane': '控制平面和所有单元', unit: '单元：', service: '服务：', volume: '卷：', bucket: '存储桶：' },
      costs: {
        'last-writes': '由两名运维人员执行恢复，并放弃最后的写入。',
        'since-backup': '由两名运维人员从备份恢复，并放弃最近一次备份之后的变更。',
        'until-return': '等待该地域恢复。如果该地域已损毁，则只剩下备份。',
      },
    },
    warnings: '警告',
    errorRate: '错误速率',
    recent: '最近操作',
    more: (count: number) => `其余 ${count} 个单元`,
  },
  topology: {
    title: '拓扑',
    gateways: '网关流量',
    region: (name: string) => `地域 ${name}`,
    risk: '主库故障时',
    candidate: (dc: string) => `切换至 ${dc}`,
    held: (count: number) => `已暂存 ${count} 个请求`,
    poweredOff: '演练中，已断电',
    failing: (rate: string) => `错误 ${rate}/秒`,
    caughtUp: '已追平',
    lag: (ms: number) => `延迟 ${duration(ms)}`,
  },
  legend: {
    requests: '客户端请求',
    primary: '主库及请求速率',
    synchronous: '同步备库',
    asynchronous: '异步备库',
    move: '进行中或最近的迁移',
  },
  resources: {
    tabs: { overview: '概览', configuration: '配置与密钥', details: '详情', history: '变更历史', form: '表单', yaml: 'YAML' },
    kinds: {
      changefeed: '变更流',
      trafficpolicy: '流量策略',
      datacenter: '数据中心',
      host: '主机',
      application: '应用',
      unit: '单元',
      config: '配置',
      secret: '密钥',
      api: ' API',
      subscription: '订阅',
      service: '托管服务',
      serviceclass: '服务类型',
      machine: '云主机',
      volume: '云硬盘',
      snapshot: '快照',
      network: '网络',
      flowrule: '访问规则',
      externalsystem: '外部系统',
      environment: '环境',
      project: '项目',
      tenant: '租户',
      pool: '资源池',
      flavor: '规格',
      image: '镜像',
      template: '模板',
      zone: '安全区',
      adjustment: '调账',
      pricelist: '价目表',
    },
    healthy: (healthy: number, total: number) => `共 ${total} 个，${healthy} 个正常`,
    located: (name: string, dc: string) => `${name} · ${dc}`,
    create: (kind: string) => `创建${kind}`,
    edit: '编辑',
    add: '添加',
    remove: '移除',
    default: '默认',
    validate: '校验',
    valid: '试运行通过，未做任何变更。',
    manifest: '此操作不会更新平台清单。如需保留变更，请同步修改清单。',
    delete: '删除',
    deletedParts: (hours: number) => `以下资源将一并删除，${hours} 小时内可撤销删除。`,
    noFinalBackup: '未配置备份仓库，将保留到最终备份完成',
    deleteWarning: '删除后无法恢复。',
    confirmName: (name: string) => `请输入 ${name} 以确认`,
    terminating: '删除中',
  },
  replicas: {
    unreachable: '不可达',
    init: '初始化中',
    clone: '克隆中',
    rewind: '回退中',
    rebuild: '重建中',
    damaged: '已损坏',
    stopped: '已停止',
    starting: '启动中',
    detached: '已断开',
    streaming: '流复制中',
    connecting: '连接中',
    primary: '主库',
    closed: '主库，不接受连接',
  },
  databases: {
    modes: { synchronous: '同步', asynchronous: '异步', none: '复制中断' },
    standIn: (host: string) => `临时副本位于 ${host}`,
    replay: { running: '回放中', paused: '已暂停', delayed: '延迟回放' },
    streaming: (count: number, total: number) => `${count}/${total} 复制中`,
    repair: '修复进度',
    repairCause: '修复原因',
    repairSteps: {
      prepare: '正在准备',
      recover: '正在进行崩溃恢复',
      'fetch-wal': '正在获取 WAL',
      rewind: '正在回退',
      replay: '正在回放 WAL',
      copy: '正在复制数据库',
    },
    damage: '损坏原因',
    remedy: '处理方法',
    quarantine: '已隔离的文件',
  },
  instances: {
    states: { ready: '就绪', unready: '未就绪', absent: '未启动', unknown: '未知' },
    idle: '不接收请求',
    worker: '后台进程',
    output: '输出',
    ioNotEnforced: '流量限额未执行：',
    podTraffic: '流量限额未执行：Pod 只能由其集群限制',
    diskNotShared: '各数据库的磁盘份额未执行：',
    diskScanned: '磁盘限额仅靠扫描执行：',
    notIsolated: '隔离未生效：',
    ready: (ready: number, total: number) => `${ready}/${total} 就绪`,
  },
  datacenters: {
    states: { serving: '服务中', drained: '已摘流', gatewayDown: '网关不可达', unreachable: '不可达' },
    load: (percent: number, cpus: number) => `${percent}%（${cpus} 核）`,
  },
};
