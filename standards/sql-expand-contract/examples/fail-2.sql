ALTER TABLE accounts RENAME note TO remark;
