import type { Rescue } from './rescue.en';

/** 单元救助与接管验证。 */
export const rescue: Rescue = {
  rescue: {
    ask: '应急处置…',
    title: (unit) => `对 ${unit} 进行应急处置`,
    which: '要采取什么措施？',
    allow: {
      what: '允许立即再次故障切换',
      will: (unit) => [
        `重新计算 ${unit} 的故障切换次数。若主中心不再应答，将再次自动由其他中心接管。`,
        '反复切换的原因不会因此消除，请先查明。',
      ],
      go: '允许再次故障切换',
    },
    force: {
      what: '启用可能缺少支付的副本',
      will: (dc) => [
        '需由另一人查看可能缺少的内容并批准。',
        `${dc} 成为主中心。其缺少的支付将丢失，直至拥有这些支付的副本恢复；届时会逐笔列出。`,
      ],
      go: '申请启用',
    },
    alone: {
      what: '允许最后一个副本单独确认',
      will: (home) => [
        '需由另一人批准。',
        `${home} 确认的支付在别处没有副本。此时若失去 ${home}，这些支付将一并丢失。`,
        '一旦有其他副本恢复同步，即自动结束。',
      ],
      go: '申请单独运行',
    },
    refuses: '平台会拒绝不必要的措施，并说明原因。',
    allowed: (unit) => `${unit} 可以再次故障切换。`,
  },
  rebuild: {
    open: '重建…',
    title: (unit, dc) => `重建 ${unit} 在 ${dc} 的备库`,
    steps: (home) => ['停止备库，并删除上次重建时隔离的文件。', `复制 ${home} 的主库，主库继续提供服务。`, '隔离旧文件，备库使用新副本重新启动。'],
    confirm: '重建',
    progress: {
      copying: '第 1 步（共 2 步）：正在复制主库',
      catchingUp: '第 2 步（共 2 步）：正在追赶主库',
      succeeded: '备库已重建。',
      failed: '复制失败，备库保留原有文件。',
      cancelled: '重建因迁移或故障切换而取消。',
    },
    cause: '原因',
    remedy: '处理方法',
    quarantine: '已隔离的文件',
  },
  replay: { lag: '回放延迟', running: '回放中', paused: '已暂停', delayed: '延时回放' },
  examination: {
    ask: '接管验证…',
    title: (unit) => `其他数据中心能否接管 ${unit}？`,
    will: (dc) => [
      `复制 ${dc} 的副本，将复制件启用为主库并写入一次。不会有客户流量进入。`,
      '接管所需的各方出示身份证书。',
      '删除复制件。客户无感知。',
    ],
    go: '开始验证',
    promoted: (time) => `复制件在 ${time}内启用并完成写入`,
    refused: '未进行验证',
    failed: '验证未通过',
    identities: '全部身份证书有效',
    identity: (of) => `${of} 的身份证书无效`,
  },
};
