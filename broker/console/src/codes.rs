//! The texts of the codes that the admin service returns. The matches are exhaustive, so a new code does not compile
//! without its texts. A code of a later release is shown with the English text that came with it.

use ledgermq_admin::codes::{Event, MessageState, Problem};
use ledgermq_proto::admin::Finding;

use crate::format::{self, shell_word};
use crate::language::Language;
use crate::widgets::Tone::{self, Bad, Good, Info, Plain, Warn};

/// The problem and its remedy. The English texts are those of `ledgermq doctor`.
pub fn finding(language: Language, finding: &Finding) -> (String, String) {
    match Problem::parse(&finding.code) {
        Some(problem) if language == Language::Chinese => chinese_finding(problem, finding),
        _ => (finding.message.clone(), finding.remedy.clone()),
    }
}

fn chinese_finding(problem: Problem, finding: &Finding) -> (String, String) {
    let Finding { node, group, topic, consumer_group, count, detail, .. } = finding;
    let (n, size) = (format::count(*count), format::bytes(*count));
    let time = format::duration(Language::Chinese, *count);
    let (topic_word, group_word) = (shell_word(topic), shell_word(consumer_group));
    macro_rules! texts {
        ($message:literal, $remedy:literal) => {
            (format!($message), format!($remedy))
        };
    }
    match problem {
        Problem::NoLeader => texts!(
            "Broker 组 {group} 没有 Leader，其队列不可用。",
            "请启动已停止的节点并检查节点间网络。如果多数节点已永久丢失，参见 `ledgermq recover --help`。"
        ),
        Problem::GroupUnavailable => texts!(
            "Broker 组 {group} 的 Leader 没有响应：{detail}。",
            "通常几秒内会通过选举恢复。如果持续出现，请检查 Leader 的日志、负载和磁盘。"
        ),
        Problem::DiskFull => texts!(
            "节点 {node} 磁盘已满：日志仅剩 {size} 空间，不再接收消息。",
            "请扩容磁盘，或缩短大主题的保留时长。`ledgermq admin retention` 可查看日志的占用情况。"
        ),
        Problem::LogDiverged => texts!(
            "节点 {node} 隔离了一份日志，其中可能有 {group} 缺少的已确认消息：{detail}。",
            "请按该目录中 `diverged` 文件的说明，用 `ledgermq export` 导出这些消息，然后删除该目录。"
        ),
        Problem::HistoryConflict => texts!(
            "节点 {node} 上 {group} 的日志与其他副本不一致：{detail}。",
            "被回滚的副本会自行追平；其他情况下，请先查看该节点的运行日志再做处理。"
        ),
        Problem::NodeUnreachable => texts!(
            "节点 {node} 没有响应。",
            "请启动该节点，或检查其节点间端口的网络和 TLS 设置。如果节点已丢失，参见 `ledgermq admin cluster replace-node --help`。"
        ),
        Problem::RedundancyLost => texts!(
            "Broker 组 {group} 只有 {n} 个健康的投票成员，无法再容忍故障。",
            "停止任何节点之前，请先恢复其他副本。"
        ),
        Problem::ZoneCritical => texts!(
            "以下任一可用区故障都会使 Broker 组 {group} 失去多数派：{detail}。",
            "请启动已停止的节点。如果节点都在线，请用 `ledgermq admin cluster replace-node` 迁移副本，使每个可用区的副本少于一半。"
        ),
        Problem::ZoneMissing => texts!(
            "节点 {node} 没有设置可用区，而其他节点已设置。",
            "请在该节点的配置中设置 `node.zone` 并重启。"
        ),
        Problem::ZoneConflict => texts!(
            "节点 {node} 的 `node.zone` 与其在 `[[nodes]]` 中的可用区不一致：{detail}。",
            "当前以前者为准。请修正错误的一项并重启该节点。"
        ),
        Problem::LeaderZoneEmpty => texts!(
            "Broker 组 {group} 的 Leader 首选可用区 {detail} 中没有该组的成员。",
            "请修正 `leader_zones`，或在该可用区添加成员。`ledgermq admin cluster zones` 可查看分布。"
        ),
        Problem::LeaderOutsideZone => texts!(
            "Broker 组 {group} 的 Leader 是节点 {node}，不在首选可用区 {detail}。",
            "该可用区的成员恢复健康后 Leader 会自动迁回，除非曾手动转移，或 `balancer.enabled` 为 false。"
        ),
        Problem::EvictedUnreadable => texts!(
            "节点 {node} 无法读取 {group} 已迁出的消息：{detail}。",
            "请检查存储桶和 `[tiering]`。缺失或损坏的对象须从存储桶的历史版本或副本恢复，切勿删除。读取方会重试，本地消息的消费不受影响。"
        ),
        Problem::TieringFailing => texts!(
            "节点 {node} 上 {group} 的分层存储失败：{detail}。",
            "请检查存储桶和 `[tiering]`。Broker 会持续重试，并保留无法迁出的消息，直到磁盘写满。"
        ),
        Problem::TieringDependsOnSource => texts!(
            "{group} 仍从 {detail} 读取已迁出的消息。",
            "请勿删除该位置。对象全部复制到 `tiering.url` 后，此警告会消失。"
        ),
        Problem::TieringReturning => texts!(
            "节点 {node} 尚未下载完 {group} 已迁出的消息，或其日志仍引用这些消息。",
            "在所有节点都不再报告此提示之前，请保留存储桶及其凭据。"
        ),
        Problem::ArchiveFailing => texts!(
            "节点 {node} 无法使用 {group} 的归档：{detail}。",
            "请检查存储桶和 `[archive]`。Broker 会持续重试，并保留尚未归档的日志，直到磁盘将满。"
        ),
        Problem::ArchiveBehind => texts!(
            "节点 {node} 上，{group} 最早的未归档日志已有 {time}。",
            "如果不是首次上传，请确认 Leader 使用相同的 `[archive]`，归档目录由所有节点共享，且存储桶和 `archive.bytes_per_s` 跟得上日志的增长。"
        ),
        Problem::ArchiveGap => texts!(
            "{group} 过去的部分时间点无法从归档恢复：{detail}。",
            "最新的恢复点不受影响。这些时间点超出 `archive.retention_s` 后，此提示会消失。"
        ),
        Problem::ArchiveCurrent if *count == 0 => {
            texts!("{group} 的日志已全部归档。", "`ledgermq restore --check` 可校验归档。")
        }
        Problem::ArchiveCurrent => {
            texts!("{group} 最早的未归档日志已有 {time}。", "`ledgermq restore --check` 可校验归档。")
        }
        Problem::ReplicaClosed => texts!(
            "节点 {node} 上 {group} 的副本未打开：{detail}。",
            "恢复和修复会自动进行。如果持续出现，请检查该节点的磁盘和日志。"
        ),
        Problem::ReplicaLearner => {
            texts!(
                "节点 {node} 上 {group} 的副本是 Learner，不参与投票。",
                "追平日志后会自动恢复投票，可在 Raft 页面查看进度。"
            )
        }
        Problem::ReplicaLagging => {
            texts!(
                "节点 {node} 上 {group} 的副本落后 {n} 条日志。",
                "请检查该节点的磁盘延迟、CPU 负载和网络。"
            )
        }
        Problem::OperationStalled => texts!(
            "对 {topic}{consumer_group} 的变更长时间未完成。",
            "相关的每个 Broker 组都有 Leader 和可用磁盘空间后，变更会自动完成。"
        ),
        Problem::ReplicaStalled => texts!(
            "节点 {node} 上 {group} 的副本已落后且没有进展。",
            "请检查该节点的磁盘、节点间地址，以及 Leader 到该节点的网络。"
        ),
        Problem::CommitStalled => texts!(
            "节点 {node} 是 Broker 组 {group} 的 Leader，但无法提交日志，发送会失败。",
            "请检查 Follower 的磁盘，以及 Leader 到 Follower 的网络。"
        ),
        Problem::ReplicaIncomplete => texts!(
            "节点 {node} 上 {group} 的副本无法用于备份或同步新副本：{detail}。",
            "请在其他副本健康时执行 `ledgermq admin cluster rejoin {group} {node}`。"
        ),
        Problem::NodeDraining => texts!(
            "节点 {node} 正在摘流，RocketMQ 4 客户端会避开它。",
            "请重启该节点，或执行 `ledgermq admin cluster undrain {node}`。"
        ),
        Problem::DiskNearlyFull => texts!(
            "节点 {node} 的日志仅剩 {size} 空间，不足磁盘的 10%。",
            "请在发送被拒绝之前扩容磁盘或缩短保留时长。`ledgermq admin retention` 可查看日志的占用情况。"
        ),
        Problem::ClockSkew => texts!(
            "节点 {node} 的时钟与其他节点相差 {time}。",
            "请用 NTP 同步时钟。偏差超过 3 秒时，该节点不就绪且不担任 Leader，时钟恢复后自动恢复。旧版本的节点需要重启。"
        ),
        Problem::ClockDisputed => texts!(
            "节点 {node} 的时钟没有得到多数节点的确认或否定，其时间仅按流逝的时长推进。",
            "请用 NTP 同步时钟，并启动已停止的节点。"
        ),
        Problem::LogTimeAhead => texts!(
            "Broker 组 {group} 的日志时间比时钟快 {time}，不可见时间不会结束，定时消息会被拒绝。",
            "请检查时钟。从功能级别 5 起，Leader 会自动回拨日志时间；级别较低时请执行 `ledgermq admin cluster upgrade {group}`。"
        ),
        Problem::TimeJumped => texts!(
            "节点 {node} 的时间向前跳变了 {time}，原因是长时间停机或时钟错误。",
            "请检查时钟。这段时间不计入此前数据的保留时长。"
        ),
        Problem::SettingDiffers => texts!(
            "节点 {node} 的配置与其他节点不同：{detail}。",
            "请在所有节点上使用相同的值，并重启修改过的节点。在此之前，只删除多数节点都允许删除的数据。"
        ),
        Problem::MixedVersions => texts!(
            "节点 {node} 的版本低于其他节点。",
            "请逐个升级其余节点，然后执行 `ledgermq admin cluster upgrade`。"
        ),
        Problem::PeerAddressShared => texts!(
            "节点 {node} 的配置把节点间地址 {detail} 给了两个节点。",
            "请更正 advertise.peer 或 [[nodes]]，然后重启该节点。"
        ),
        Problem::GroupUnlisted => texts!(
            "节点 {node} 的配置中有 Broker 组 {group}，但集群中没有，因此它处于待命状态。",
            "请执行 `ledgermq admin cluster add-group {group}`，或从该配置中删除它。"
        ),
        Problem::MembersOutdated => texts!(
            "节点 {node} 的配置只列出了 {group} 的少数成员。",
            "请补全其他成员，以免替换的机器启动出第二个 Broker 组。"
        ),
        Problem::CertificateExpiring if *count == 0 => {
            texts!("节点 {node} 的 {detail} 证书已过期。", "请替换证书文件，无需重启。")
        }
        Problem::CertificateExpiring => {
            texts!("节点 {node} 的 {detail} 证书将在 {time}后过期。", "请替换证书文件，无需重启。")
        }
        Problem::ConnectionsRefused => texts!(
            "节点 {node} 在最近五分钟内拒绝了连接，因为 {detail} 已满。",
            "其日志指出了达到的上限。请提高该上限，或将客户端分散到更多节点。"
        ),
        Problem::AccessProblem => {
            texts!("节点 {node} 无法认证部分用户：{detail}。", "请检查其配置中的 `[access]` 部分。")
        }
        Problem::OpenToEverybody if *node == 0 => texts!(
            "其他机器无需认证即可访问集群。",
            "请创建用户并将 `access.mode` 设为 `enforcing`，或只监听回环地址。"
        ),
        Problem::OpenToEverybody => texts!(
            "其他机器无需认证即可访问节点 {node}。",
            "请创建用户并将 `access.mode` 设为 `enforcing`，或只监听回环地址。"
        ),
        Problem::WritesDisabled => {
            texts!(
                "Broker 组 {group} 的写权限已被清除，生产者会避开它。",
                "执行 `mqadmin addWritePerm` 可恢复。"
            )
        }
        Problem::TransactionsParked => texts!(
            "有 {n} 个事务因生产者未响应回查而被挂起。",
            "请在生产者的数据库中确认结果，再逐个提交或回滚。"
        ),
        Problem::TransactionConflicts => {
            texts!("有 {n} 个事务冲突，消费者与生产者的状态可能不一致。", "请在事务消息页面逐个处理。")
        }
        Problem::TransactionLongOpen => texts!(
            "{detail} 的事务已持续 {time}，阻塞了主题 {topic} 的消费者。",
            "请检查其生产者，或在事务消息页面回滚该事务。"
        ),
        Problem::MessagesDeletedBySize => texts!(
            "日志容量上限删除了主题 {topic} 中 {n} 条尚未到期的消息。",
            "请调大 `topics.retention_bytes`，或缩短大主题的保留时长。此警告在最后一次删除的一天后消失。"
        ),
        Problem::MessagesExpired => texts!(
            "消费者组 {consumer_group} 在主题 {topic} 上有 {n} 条消息未被消费就已过期。",
            "如仍需要这些消息，请重新发送，并修复消费者或延长保留时长。如果该组已不再使用，请执行 `ledgermq admin group delete {group_word}`。此警告在最后一次丢失的一天后消失。"
        ),
        Problem::MessagesExpiring => texts!(
            "消费者组 {consumer_group} 在主题 {topic} 上有 {n} 条未消费的消息将在 {detail} 内过期。",
            "请启动或修复消费者，或用 `ledgermq admin topic set {topic_word} --retention TIME` 延长保留时长。如果该组已不再使用，请执行 `ledgermq admin group delete {group_word}`。"
        ),
        Problem::LagGrowing => texts!(
            "消费者组 {consumer_group} 在主题 {topic} 上堆积了 {n} 条消息，且仍在增长。",
            "请增加消费者，或用 `ledgermq admin group lag {group_word} {topic_word}` 找出消费慢的队列。"
        ),
        Problem::MessagesHidden => texts!(
            "主题 {topic} 的读队列数过小，有 {n} 条未消费的消息不可见。",
            "请在消息过期前执行 `ledgermq admin topic configure {topic_word} --read-queues N`。"
        ),
        Problem::FiltersDiffer => texts!(
            "消费者组 {consumer_group} 对主题 {topic} 的订阅关系不一致。",
            "同一消费者组应使用相同的过滤条件。"
        ),
        Problem::DeadLetters => {
            texts!("消费者组 {consumer_group} 有 {n} 条死信消息。", "请查明原因，修复后重新投递。")
        }
        Problem::TopicPartlyDeleted => texts!(
            "主题 {topic} 在其 {count} 个 Broker 组中缺失，相应的 Kafka 分区已离线。",
            "请执行 `ledgermq admin topic spread {topic_word}` 重新创建队列，或删除该主题。"
        ),
        Problem::SettingInactive => texts!(
            "主题 {topic} 的 {detail} 设置于该功能生效之前，目前未启用。",
            "如需按它删除消息，请在特性级别 4 下执行 `ledgermq admin topic set {topic_word} {detail}`。"
        ),
        Problem::GroupSettingInactive => (
            format!("消费者组 {consumer_group} 的 {detail} 设置于该功能生效之前，目前未启用。"),
            match ledgermq_admin::group_config::invalid_key(detail) {
                Some(key) => format!(
                    "该值无效。请设置有效值，或执行 `ledgermq admin group set {group_word} {key}=` 将其删除。"
                ),
                None => format!(
                    "如需启用，请执行 `ledgermq admin group set {group_word} {detail}`；如需删除，请省略等号后的值。"
                ),
            },
        ),
        Problem::UpgradePending => texts!(
            "Broker 组 {group} 的所有成员都已支持特性级别 {count}，但尚未启用。",
            "确认不再需要降级后，执行 `ledgermq admin cluster upgrade {group}`。"
        ),
        Problem::GroupMissing => texts!(
            "Broker 组 {group} 属于本集群，但节点 {node} 不知道该组。",
            "请将其加回配置。如需移除，请执行 `ledgermq admin cluster remove-group`。"
        ),
        Problem::GroupLeaving => texts!(
            "Broker 组 {group} 正在移除。",
            "`ledgermq admin cluster remove-group {group} --dry-run` 可显示其等待的事项。"
        ),
        Problem::GroupStandby => texts!(
            "Broker 组 {group} 处于待命状态，未对外服务。",
            "请在它的任一节点上执行 `ledgermq admin cluster add-group {group}`。"
        ),
        Problem::SingleReplica => texts!(
            "Broker 组 {group} 只有一个副本，磁盘损坏会导致消息丢失。",
            "生产环境请用 `ledgermq admin cluster add-node` 扩容到三个节点。"
        ),
    }
}

/// The state of a message for a consumer group, and the reason.
pub fn explanation(language: Language, code: &str) -> Option<(Tone, &'static str, &'static str)> {
    let (tone, english, chinese) = match MessageState::parse(code)? {
        MessageState::TopicNotFound => {
            (Bad, ("No such topic", "The topic does not exist."), ("主题不存在", "请检查主题名称。"))
        }
        MessageState::NotStored => (
            Bad,
            ("Not stored", "The send was not acknowledged, went to another topic, or has expired."),
            ("消息不存在", "发送未得到确认、消息发往了其他主题，或消息已过期。"),
        ),
        MessageState::Unknown => (
            Warn,
            ("Unknown", "A broker group that may store the message is unavailable."),
            ("状态未知", "可能存有该消息的 Broker 组当前不可用。"),
        ),
        MessageState::Unreadable => (
            Bad,
            ("Unreadable", "The broker cannot read the message:"),
            ("无法读取", "Broker 读取该消息时出错："),
        ),
        MessageState::Delayed => (
            Info,
            ("Not due yet", "The message is delayed. Consumers receive it when it is due."),
            ("尚未到期", "这是一条定时消息，到期后才会投递给消费者。"),
        ),
        MessageState::Recalled => (
            Plain,
            ("Recalled", "The message was recalled before it was due, so no consumer receives it."),
            ("已撤回", "消息在到期前被撤回，不会投递给任何消费者。"),
        ),
        MessageState::TransactionOpen => (
            Warn,
            (
                "Waiting for its transaction",
                "The message is invisible until its producer or an administrator commits it.",
            ),
            ("事务尚未提交", "在生产者或管理员提交事务之前，消息对消费者不可见。"),
        ),
        MessageState::BehindTransaction => (
            Warn,
            ("Behind an open transaction", "Consumers wait for an earlier transaction in its queue."),
            ("被未决事务阻塞", "消费者正在等待同一队列中更早的事务结束。"),
        ),
        MessageState::NotCommitted => (
            Plain,
            ("Rolled back", "Its transaction was rolled back, so no consumer receives it."),
            ("事务已回滚", "事务已回滚，消息不会投递给任何消费者。"),
        ),
        MessageState::Expired => (
            Warn,
            ("Expired", "The message is older than the retention of its topic."),
            ("已过期", "消息已超过主题的保留时长。"),
        ),
        MessageState::GroupUnknown => (
            Warn,
            (
                "Not consumed: unknown group",
                "This group has never consumed here. Check its name, and that its consumers run.",
            ),
            ("未消费：消费者组不存在", "该消费者组从未在此消费过。请检查组名，并确认消费者已启动。"),
        ),
        MessageState::NoConsumers => (
            Warn,
            (
                "Not consumed: no consumer is connected",
                "The message is ready, and waits for a consumer of this group.",
            ),
            ("未消费：没有在线的消费者", "消息已就绪，正在等待该组的消费者上线。"),
        ),
        MessageState::Waiting => (
            Info,
            (
                "Not consumed: waiting in its queue",
                "The message is ready, and the group has not received it yet.",
            ),
            ("未消费：正在排队", "消息已就绪，消费者组还没有消费到这条消息。"),
        ),
        MessageState::InFlight => (
            Info,
            (
                "Delivered, not acknowledged",
                "A consumer is processing it, or it waits for a retry. Without an acknowledgement it is delivered again.",
            ),
            ("已投递，未确认", "消费者正在处理，或消息正在等待重试。如果一直未确认，消息会被重新投递。"),
        ),
        MessageState::RetryDue => (
            Warn,
            (
                "Due for a retry",
                "The last attempt ended without an acknowledgement. The next receive gets it again.",
            ),
            ("等待重试", "上一次投递未得到确认，下次接收时会重新投递。"),
        ),
        MessageState::DeadLettered => (
            Bad,
            ("Dead letter", "The group gave the message up. Redrive it when the cause is fixed."),
            ("已进入死信队列", "消费者组已放弃该消息。排除故障后可以重新投递。"),
        ),
        MessageState::Acknowledged => (
            Good,
            ("Consumed", "A consumer of this group acknowledged the message."),
            ("消费成功", "该组的消费者已确认这条消息。"),
        ),
        MessageState::FilteredOut => (
            Warn,
            (
                "Skipped by the filter",
                "The message matched the tag or SQL92 filter of no consumer of this group.",
            ),
            ("已被过滤", "消息不符合该组任何消费者的 Tag 或 SQL92 过滤条件。"),
        ),
        MessageState::Purged => (
            Warn,
            ("Purged", "The queue was emptied while it had this message."),
            ("已被清空", "消息所在的队列已被清空。"),
        ),
        MessageState::DeletedBySize => (
            Warn,
            (
                "Deleted by the size limit",
                "The log reached its size limit before the retention of the message had passed.",
            ),
            ("因容量上限被删除", "消息尚未到期，日志就已达到容量上限。"),
        ),
        MessageState::Deleted => (
            Warn,
            ("Deleted", "The message is no longer in its queue, and the cause is not recorded."),
            ("已删除", "消息已不在队列中，原因没有记录。"),
        ),
        MessageState::Skipped => (
            Warn,
            ("Skipped", "An operator skipped the message for this group."),
            ("已跳过", "运维人员为该消费者组跳过了这条消息。"),
        ),
        MessageState::SkippedByReset => (
            Warn,
            ("Skipped by a reset", "The offsets of the group were reset to a later message."),
            ("已被位点重置跳过", "消费位点被重置到了这条消息之后。"),
        ),
        MessageState::OffsetCommitted => (
            Good,
            ("Passed", "The group has committed an offset after this message."),
            ("消费位点已越过", "消费者组已提交这条消息之后的位点。"),
        ),
        MessageState::Consumed => (
            Good,
            (
                "Consumed or skipped",
                "The group acknowledged the message, or skipped it by its filter or a reset.",
            ),
            ("已消费或已跳过", "消费者组已确认该消息，或因过滤、位点重置而跳过了它。"),
        ),
    };
    let (title, reason) = language.pick(english, chinese);
    Some((tone, title, reason))
}

pub fn event(language: Language, code: &str) -> Option<(Tone, &'static str)> {
    let (tone, english, chinese) = match Event::parse(code)? {
        Event::Stored => (Info, "Stored", "已存储"),
        Event::HalfStored => (Info, "Stored as a half message", "半事务消息已存储"),
        Event::Delayed => (Info, "Stored with a delay", "定时消息已存储"),
        Event::DuplicateSend => (Plain, "Sent again and deduplicated", "重复发送，已去重"),
        Event::Relocated => (Plain, "Relocated by retention", "因日志清理而迁移"),
        Event::Committed => (Good, "Committed by its producer", "生产者提交事务"),
        Event::CommittedByCheck => (Good, "Committed after a check", "回查后提交"),
        Event::CommittedByAdmin => (Good, "Committed by an administrator", "管理员提交事务"),
        Event::RolledBack => (Warn, "Rolled back by its producer", "生产者回滚事务"),
        Event::RolledBackByCheck => (Warn, "Rolled back after a check", "回查后回滚"),
        Event::RolledBackByAdmin => (Warn, "Rolled back by an administrator", "管理员回滚事务"),
        Event::DuplicateDecision => {
            (Plain, "Decided again; the first outcome stands", "重复提交或回滚，以首次结果为准")
        }
        Event::Checked => (Plain, "Transaction checked", "事务回查"),
        Event::Parked => (Warn, "Parked after its last check", "回查次数耗尽，已挂起"),
        Event::PublishRequested => (Info, "Published by an administrator", "管理员发布消息"),
        Event::ChecksResumed => (Info, "Checks resumed", "恢复回查"),
        Event::Fired => (Info, "Became due", "定时到期"),
        Event::Recalled => (Warn, "Recalled", "已撤回"),
        Event::RecallTooLate => (Plain, "Recall without effect", "撤回未生效"),
        Event::Expired => (Warn, "Expired", "已过期"),
        Event::Purged => (Warn, "Purged", "已被清空"),
        Event::Skipped => (Warn, "Skipped by an operator", "被运维人员跳过"),
        Event::ExpiredBySize => (Warn, "Expired by the size limit of the log", "因日志容量上限而过期"),
        Event::Delivered => (Info, "Delivered", "已投递"),
        Event::FilteredOut => (Plain, "Skipped by the filter", "已被过滤"),
        Event::Acknowledged => (Good, "Acknowledged", "消费成功"),
        Event::DuplicateAck => (Plain, "Acknowledged again", "重复确认"),
        Event::StaleRequest => (Warn, "Expired receipt handle ignored", "句柄已过期，请求被忽略"),
        Event::LeaseChanged => (Warn, "Invisible time changed", "修改不可见时间"),
        Event::Suspended => (Plain, "Suspended", "暂停消费"),
        Event::Renewed => (Plain, "Lease renewed", "自动续期"),
        Event::Released => (Warn, "Released, because its consumer left", "消费者下线，消息已释放"),
        Event::DeadLettered => (Bad, "Dead-lettered after its last attempt", "重试次数耗尽，进入死信队列"),
        Event::ForwardedToDeadLetters => (Bad, "Dead-lettered by its consumer", "消费者将其转入死信队列"),
        Event::Redriven => (Info, "Redriven", "死信已重投"),
        Event::OffsetAfter => (Good, "Offset committed after it", "提交的位点已越过该消息"),
        Event::OffsetBefore => (Plain, "Offset committed before it", "提交的位点在该消息之前"),
        Event::ResetBefore => (Info, "Reset to an offset before it", "位点重置到该消息之前"),
        Event::ResetAfter => (Warn, "Reset to an offset after it", "位点重置到该消息之后"),
    };
    Some((tone, language.pick(english, chinese)))
}
