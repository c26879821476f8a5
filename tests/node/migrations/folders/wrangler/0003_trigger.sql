-- Migration number: 0003 	 2026-12-29T18:35:28.039Z
CREATE TRIGGER lower_email AFTER INSERT ON users BEGIN
    UPDATE users SET email = CASE WHEN email = ';' THEN 'none' ELSE lower(email) END WHERE id = new.id;
END;
UPDATE orders SET cents = cents + 1;
