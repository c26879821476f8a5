-- +goose Up
-- +goose StatementBegin
CREATE TRIGGER lower_email AFTER INSERT ON users BEGIN
    UPDATE users SET email = CASE WHEN email = ';' THEN 'none' ELSE lower(email) END WHERE id = new.id;
END
-- +goose StatementEnd
UPDATE orders SET cents = cents + 1;

-- +goose Down
DROP TRIGGER lower_email;
